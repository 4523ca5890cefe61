"""The options and steps that the commands which change database servers share."""

import os
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.operator_login import build_operator_account, parse_address_option
from kingbus.cli.common.option_values import password, reject_password_in_user_name
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_stderr

if TYPE_CHECKING:
    from kingbus.base.security.secrets import Secret
    from kingbus.failover.rejoin.options import RejoinOptions


ReplicaUserOption = Annotated[
    str,
    typer.Option(
        "--replica-user",
        metavar="USER",
        help="The relay user that the server replicates as, with the password in "
        "KINGBUS_SERVER_PASSWORD (default: create a new user, which requires the role admin).",
    ),
]
RelayListenersOption = Annotated[
    list[str] | None,
    typer.Option(
        "--listener",
        metavar="HOST:PORT",
        help="Address at which the database servers reach the relay, such as a load balancer (default: any member; "
        "MariaDB and MySQL before 8.0.23 then need a guard to switch members).",
    ),
]
SaveToDirectoryOption = Annotated[
    Path,
    typer.Option(
        "--save-to", metavar="DIR", help="Directory in which to save the transactions that only a former source has."
    ),
]


def read_replica_user_credentials(user: str) -> tuple[str, Secret] | None:
    from kingbus.base.security.secrets import Secret

    if not user:
        return None
    if (found := password(None, "KINGBUS_SERVER_PASSWORD")) is None:
        raise UsageError("--replica-user needs its password in KINGBUS_SERVER_PASSWORD")
    reject_password_in_user_name("--replica-user", user, found)
    return user, Secret(found)


def build_rejoin_options(
    server: str, user: str, replica_user: str, listeners: list[str] | None, password_file: Path | None, channel: str
) -> RejoinOptions:
    """Build the options with which a server becomes a replica of the relay. Raises UsageError."""
    from kingbus.failover.rejoin.options import RejoinOptions

    address = str(parse_address_option("HOST:PORT", server))
    return RejoinOptions(
        address=address,
        account=build_operator_account("--as", user, password_file, servers=[address]),
        channel=channel,
        replica_credentials=read_replica_user_credentials(replica_user),
        relay_listener_addresses=[parse_address_option("--listener", each) for each in listeners or ()],
    )


def spell_as_recorded(server: str, admin: str, token_file: Path | None, channel: str) -> str:
    """Return the cluster's spelling of a server that was typed with capitals. An unknown one stays as it is."""
    if server != server.lower():
        with suppress(KingbusError):
            address = str(parse_address_option("HOST:PORT", server))
            with create_admin_client(admin, token_file) as api:
                known = [each["address"] for each in api.get_instances(channel=channel, compare=False)]
            if address not in known:
                return next((each for each in known if each.lower() == address.lower()), server)
    return server


def show_notes(notes: Iterable[str], channel: str) -> None:
    for note in notes:
        print_stderr(f"kingbus: note: {add_channel_option_to_commands(note, channel)}")


@contextmanager
def interruptible() -> Iterator[None]:
    """Turn SIGTERM into KeyboardInterrupt within the block, so that an interrupted failover or rejoin runs its cleanup
    code, as after Ctrl-C. Does nothing outside the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def run_hook(command: str, address: str) -> int:
    """Run an operator's shell command, such as --hook, and return its exit code.

    The command gets the new source's `address` in NEW_SOURCE_HOST and NEW_SOURCE_PORT. Its output goes to standard
    error, so that the output of `--json` stays parsable.
    """
    import subprocess

    new = Address.parse(address)
    environment = {**os.environ, "NEW_SOURCE_HOST": new.host, "NEW_SOURCE_PORT": str(new.port)}
    return subprocess.call(command, shell=True, env=environment, stdout=2)  # noqa: S602


NonSourceServerArgument = Annotated[str, typer.Argument(metavar="HOST:PORT", help="A server that is not the source.")]


@contextmanager
def working(channel: str) -> Iterator[ExitStack]:
    """Wrap a command that changes database servers: treat SIGTERM like Ctrl-C, and yield an ExitStack that closes the
    command's API clients.

    On an error, --channel is added to the commands that the error's hint suggests. If a server must be rebuilt, the
    command for that is printed on a line of its own.
    """
    from kingbus.failover.rejoin.options import ReseedRequiredError

    try:
        with ExitStack() as stack, interruptible():
            yield stack
    except ReseedRequiredError as error:
        print_stderr(f"kingbus: {error}. To rebuild it:")
        print_stderr(f"  {add_channel_option_to_commands(error.hint, channel)}")
        raise typer.Exit(ExitCode.FAILED) from error
    except KingbusError as error:
        error.hint = add_channel_option_to_commands(error.hint, channel)
        raise


OperatorPasswordFileOption = Annotated[
    Path | None,
    typer.Option("--target-password-file", help="File with the password for --as (or KINGBUS_TARGET_PASSWORD)."),
]
