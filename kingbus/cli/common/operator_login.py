"""Shared options and helpers for the commands that log in directly to MySQL servers with an administrative account
(--as USER), such as `kingbus source rejoin`.
"""

import os
import signal
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.errors import UsageError, as_usage_error
from kingbus.cli.common.option_values import password, reject_password_in_user_name
from kingbus.cli.common.output import print_stderr
from kingbus.cli.common.target_tls import build_database_login_tls_policy

if TYPE_CHECKING:
    from kingbus.base.inputs.addresses import Address
    from kingbus.base.security.secrets import Secret
    from kingbus.mysql.servers.server import OperatorAccount

AdminUserOption = Annotated[str, typer.Option("--as", metavar="USER", help="Log in to the servers as this user.")]
TargetPasswordFileOption = Annotated[
    Path | None,
    typer.Option(
        "--target-password-file", help="File with the password of the --as user (or KINGBUS_TARGET_PASSWORD)."
    ),
]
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


def build_operator_account(
    option: str,
    user: str,
    file: Path | None,
    *,
    servers: Iterable[str] | None,
    reads_stdin: bool = False,
    seconds: float = 10.0,
) -> OperatorAccount:
    """Build the login of --as. On a terminal, ask for a password that is needed and was not given.

    `servers` have `seconds` to tell whether one is needed; with None, nobody is ever asked. `reads_stdin` says that
    stdin carries the command's input, so that only stderr shows whether there is a terminal.
    """
    if not user:  # Refuse an empty name, which may come from an unset variable in a script.
        raise UsageError(f"{option} needs the name of a user")
    from kingbus.base.security.login_files import FileSecret
    from kingbus.base.security.secrets import Secret
    from kingbus.mysql.servers.server import OperatorAccount

    found = password(file, "KINGBUS_TARGET_PASSWORD", "--target-password-file")
    reject_password_in_user_name(option, user, found)
    secret = Secret(found or "")
    account = OperatorAccount(user, FileSecret(secret, file) if file else secret, build_database_login_tls_policy())
    stream = sys.stderr if reads_stdin else sys.stdin
    if found is not None or servers is None or not (stream and stream.isatty()):
        return account
    from kingbus.cli.common.password_prompt import ask_if_needed

    return ask_if_needed(account, servers, seconds=seconds)


def iter_recorded_servers(admin: str, token_file: Path | None, channel: str | None) -> Iterator[str]:
    """Yield the addresses of a channel's source and its other servers, or with None of all channels' servers.

    The cluster is asked only when the first address is needed. Raises KingbusError.
    """
    with create_admin_client(admin, token_file) as api:
        names = [each["name"] for each in api.get_channels() if each["source"]] if channel is None else [channel]
        sources = [api.get_binlog_syncer_status(channel=name) for name in names]
    for source in sources:
        others = [each["address"] for each in source.get("instances") or () if each["is_approved"]]
        yield from filter(None, dict.fromkeys([source["current_addr"] or source["mysql_addr"], *others]))


def read_replica_user_credentials(user: str) -> tuple[str, Secret] | None:
    from kingbus.base.security.secrets import Secret

    if not user:
        return None
    if (found := password(None, "KINGBUS_SERVER_PASSWORD")) is None:
        raise UsageError("--replica-user needs its password in KINGBUS_SERVER_PASSWORD")
    reject_password_in_user_name("--replica-user", user, found)
    return user, Secret(found)


def parse_address_option(option: str, text: str) -> Address:
    from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT, SOURCE_PORT, Address

    with as_usage_error(f"{option}:"):
        return Address.parse_user_input(text, port=DEFAULT_LISTENER_PORT if option == "--listener" else SOURCE_PORT)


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

    from kingbus.base.inputs.addresses import Address

    new = Address.parse(address)
    environment = {**os.environ, "NEW_SOURCE_HOST": new.host, "NEW_SOURCE_PORT": str(new.port)}
    return subprocess.call(command, shell=True, env=environment, stdout=2)  # noqa: S602
