"""Defines the `kingbus user` subcommands, which manage the accounts for the admin API, the command line and the relay's
MySQL port.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from kingbus.base.api_types import ChangeUser, CreateUser, NameUser, NewUserData, UserData
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import AWS_IAM_LOGIN
from kingbus.base.texts import format_shell_arguments
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import (
    create_private_file,
    parse_login_option,
    parse_table_patterns,
    password,
    reject_password_in_user_name,
)
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    PasswordFileOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr, print_stdout, report_change, show_json, show_table

UserNameArgument = Annotated[
    str, typer.Argument(metavar="NAME", help="Up to 32 of letters, digits, _.@-; or 'NAME'@'HOST'.")
]
AccountHostOption = Annotated[
    str, typer.Option("--host", help="The account's host, as in SQL: 10.1.%, 10.1.0.0/16, localhost.")
]
_ROLES_HELP_TEXT = "read, replication (also the binary logs), operate or admin."
PasswordOutputFileOption = Annotated[
    Path | None, typer.Option("--to", help="Write NAME:PASSWORD to this new file, for --token-file.")
]
UserTablesOption = Annotated[
    list[str] | None,
    typer.Option(
        "--tables",
        metavar="DB.TABLE,DB.*",
        help="Send the user only these tables. In a name, * matches any characters; !DB.TABLE excludes.",
    ),
]
AcceptMissingTablesOption = Annotated[
    bool, typer.Option("--accept-missing-tables", help="Take patterns of --tables that match no table yet.")
]
AcceptCascadesOption = Annotated[
    bool,
    typer.Option(
        "--accept-cascades",
        help="Let replicas read although a foreign key may cascade from outside --tables. It lasts for this list.",
    ),
]
QueriesAsOption = Annotated[
    str | None,
    typer.Option(
        "--queries-as",
        metavar="SOURCE_USER",
        help="Forward the user's SQL queries to the source, logged in there as this account.",
    ),
]
QueriesPasswordFileOption = Annotated[
    Path | None,
    typer.Option(
        "--queries-password-file", help="File with the password for --queries-as (or KINGBUS_QUERIES_PASSWORD)."
    ),
]
QueriesLoginOption = Annotated[
    str | None,
    typer.Option("--queries-login", help="How --queries-as logs in: password, or aws-iam for tokens of Amazon RDS."),
]

_USER_TABLE_COLUMNS = {
    "name": "USER",
    "host": "HOST",
    "role": "ROLE",
    "channel": "CHANNEL",
    "listener_of": "LISTENER OF",
}
_OPTIONAL_USER_COLUMNS = {"queries_as": "QUERIES AS", "queries_login": "QUERIES LOGIN", "tables": "TABLES"}


def create(
    name: UserNameArgument,
    role: Annotated[str, typer.Option("--role", help=_ROLES_HELP_TEXT)],
    host: AccountHostOption = "",
    channel: ChannelOption = "",
    to: PasswordOutputFileOption = None,
    password_file: PasswordFileOption = None,
    tables: UserTablesOption = None,
    accept_missing_tables: AcceptMissingTablesOption = False,
    accept_cascades: AcceptCascadesOption = False,
    queries_as: QueriesAsOption = None,
    queries_password_file: QueriesPasswordFileOption = None,
    queries_login: QueriesLoginOption = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Create an account and print its password, which cannot be shown again.

    With --channel, the account can access and change only that channel.
    """
    body: CreateUser = {"name": name, "role": role}
    _add_host_to_request(body, host)
    _add_tables_and_queries_as(body, tables, queries_as, queries_password_file, queries_login)
    _add_accepted_risks(body, missing_tables=accept_missing_tables, cascades=accept_cascades)
    if password_file is not None:
        body["password"] = password(password_file, "")
    with _create_password_output_file(to) as opened, create_admin_client(admin, token_file) as api:
        account = api.post_users(body, channel=channel)
    _print_or_save_password(account, body.get("password"), opened, channel=channel, as_json=as_json)
    report_change(f"created {_describe_account(account, to)}", as_json=as_json)
    _print_account_warnings(account)


def change(
    name: UserNameArgument,
    role: Annotated[str, typer.Option("--role", help=_ROLES_HELP_TEXT)] = "",
    new_password: Annotated[bool, typer.Option("--new-password", help="Create a new password and print it.")] = False,
    password_file: PasswordFileOption = None,
    tables: UserTablesOption = None,
    accept_missing_tables: AcceptMissingTablesOption = False,
    accept_cascades: AcceptCascadesOption = False,
    queries_as: QueriesAsOption = None,
    queries_password_file: QueriesPasswordFileOption = None,
    queries_login: QueriesLoginOption = None,
    all_tables: Annotated[bool, typer.Option("--all-tables", help="Remove --tables.")] = False,
    no_queries: Annotated[bool, typer.Option("--no-queries", help="Remove --queries-as.")] = False,
    host: AccountHostOption = "",
    channel: ChannelOption = "",
    to: PasswordOutputFileOption = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Change an account. Settings that are not given stay unchanged."""
    if all_tables and tables:
        raise UsageError("give --tables or --all-tables, not both")
    if no_queries and (queries_as is not None or queries_password_file is not None):
        raise UsageError("--no-queries excludes --queries-as and --queries-password-file")
    if no_queries and queries_login is not None:
        raise UsageError("--no-queries excludes --queries-login")
    body: ChangeUser = {"name": name}
    _add_tables_and_queries_as(body, tables, queries_as, queries_password_file, queries_login)
    _add_accepted_risks(body, missing_tables=accept_missing_tables, cascades=accept_cascades)
    if all_tables:
        body["all_tables"] = True
    if no_queries:
        body["no_queries"] = True
    if not (role or new_password or password_file is not None or body.keys() - {"name"}):
        raise UsageError("give --role, --new-password or --password-file, --tables or --queries-as")
    _add_host_to_request(body, host)
    if role:
        body["role"] = role
    if to is not None and not new_password and password_file is None:
        raise UsageError("--to needs --new-password or --password-file")
    if new_password:
        body["new_password"] = True
    if password_file is not None:
        body["password"] = password(password_file, "")
    with _create_password_output_file(to) as opened, create_admin_client(admin, token_file) as api:
        account = api.put_users(body, channel=channel)
    _print_or_save_password(account, body.get("password"), opened, channel=channel, as_json=as_json)
    report_change(f"changed {_describe_account(account, to)}", as_json=as_json)
    _print_account_warnings(account)
    if tables or all_tables:
        print_stderr(
            "kingbus: this user's replicas and connectors continue from their current position, "
            "so they need a fresh copy of any table that was filtered out until now"
        )
    if role == "replication" and not new_password and password_file is None:
        print_stderr(
            "kingbus: replicas of MariaDB and MySQL 5.6 cannot use a password that was set for "
            "another role; for them, repeat the command with --new-password or --password-file"
        )


def _add_tables_and_queries_as(
    body: CreateUser | ChangeUser, tables: list[str] | None, account: str | None, file: Path | None, login: str | None
) -> None:
    """Add the --tables filter and the --queries-as account to the admin API request that creates or changes a user. An
    empty value raises UsageError, so that an unset shell variable cannot silently remove a restriction.
    """
    if tables:
        body["tables"] = parse_table_patterns("--tables", tables)
    if account is not None:
        if not account:
            raise UsageError("--queries-as must name an account at the source")
        reject_password_in_user_name("--queries-as", account, None)
        body["queries_as"] = account
    if login is not None:
        body["queries_login"] = login = parse_login_option("--queries-login", login)
    if login == AWS_IAM_LOGIN:
        if file is not None:
            raise UsageError("--queries-login aws-iam takes no --queries-password-file")
    elif account or login or file is not None:
        secret = password(file, "KINGBUS_QUERIES_PASSWORD", "--queries-password-file")
        if secret is None:
            raise UsageError("--queries-as needs --queries-password-file or KINGBUS_QUERIES_PASSWORD")
        body["queries_password"] = secret


def _add_accepted_risks(body: CreateUser | ChangeUser, *, missing_tables: bool, cascades: bool) -> None:
    if missing_tables:
        body["accept_missing_tables"] = True
    if cascades:
        body["accept_cascades"] = True


def _print_account_warnings(account: NewUserData) -> None:
    for warning in account["warnings"]:
        print_stderr(f"kingbus: {warning}")


def _describe_account(account: NewUserData, to: Path | None) -> str:
    stored = f"; its password is in {to}" if to is not None else ""
    return f"user {account['name']}@{account['host']} with the role {account['role']}{stored}"


def _add_host_to_request(body: CreateUser | ChangeUser | NameUser, host: str) -> None:
    """Add the account's `host` to the admin API request only if --host was given."""
    if host:
        body["host"] = host


@contextmanager
def _create_password_output_file(to: Path | None) -> Iterator[tuple[Path, int] | None]:
    """Create the password file named by --to before the account is created or changed, so that a bad path cannot cause
    a new password to be lost. The file is removed if the `with` block fails.

    Yields the file's path and its open descriptor, or None without --to.
    """
    if to is None:
        yield None
        return
    descriptor = create_private_file(to)
    try:
        yield to, descriptor
    except BaseException:
        os.close(descriptor)
        to.unlink()
        raise


def _print_or_save_password(
    account: NewUserData, given: str | None, opened: tuple[Path, int] | None, *, channel: str, as_json: bool
) -> None:
    """Print an account's newly generated password, or write NAME:PASSWORD to the file named by --to."""
    secret = account["password"]
    if opened is not None:
        to, descriptor = opened
        try:
            with os.fdopen(descriptor, "w", encoding="utf-8") as file:
                file.write(f"{account['name']}:{secret or given or ''}\n")
        except OSError as error:
            to.unlink()
            host = "" if account["host"] == "%" else account["host"]
            arguments = format_shell_arguments(account["name"], host=host, channel=channel, new_password=True)
            raise KingbusError(
                f"the password was set, but cannot be written to {to}: {error.strerror}",
                hint=f"create another password: kingbus user set {arguments}",
            ) from error
    if as_json:
        show_json(account)
    elif secret and opened is None:
        print_stdout(secret)


def list_users(
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """List the accounts. With --channel, list only the accounts bound to that channel."""
    with create_admin_client(admin, token_file) as api:
        _print_users(api.get_users(channel=channel), as_json=as_json)


def drop(
    name: UserNameArgument,
    host: AccountHostOption = "",
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Drop an account."""
    body: NameUser = {"name": name}
    _add_host_to_request(body, host)
    with create_admin_client(admin, token_file) as api:
        left = api.delete_users(body, channel=channel)
    if as_json:
        _print_users(left, as_json=True)
    else:
        print_stdout(f"dropped user {name}@{host}" if host else f"dropped user {name}")
    for each in left:
        if each["name"] == name and not host and each["channel"] == channel:
            command = format_shell_arguments(name, host=each["host"], channel=channel)
            print_stderr(f"{name}@{each['host']} remains; to drop it too: `kingbus user drop {command}`")


def _print_users(users: list[UserData], *, as_json: bool) -> None:
    used = {key: text for key, text in _OPTIONAL_USER_COLUMNS.items() if any(u.get(key) for u in users)}
    show_table(users, _USER_TABLE_COLUMNS | used, as_json=as_json)
