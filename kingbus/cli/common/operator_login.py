"""The options and the account of the commands that log in directly to MySQL servers with an administrative account
(--as USER), such as `kingbus doctor` and `kingbus source rejoin`.
"""

import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT, SOURCE_PORT, Address
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import password, reject_password_in_user_name
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.target_tls import build_database_login_tls_policy

if TYPE_CHECKING:
    from kingbus.mysql.servers.server import OperatorAccount

AdminUserOption = Annotated[str, typer.Option("--as", metavar="USER", help="Log in to the servers as this user.")]
TargetPasswordFileOption = Annotated[
    Path | None,
    typer.Option(
        "--target-password-file", help="File with the password of the --as user (or KINGBUS_TARGET_PASSWORD)."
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


def parse_address_option(option: str, text: str) -> Address:
    with as_usage_error(f"{option}:"):
        return Address.parse_user_input(text, port=DEFAULT_LISTENER_PORT if option == "--listener" else SOURCE_PORT)
