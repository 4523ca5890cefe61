"""The options for the end, the tables and the server of a recovery."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.api_types import BeginRecovery
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import moment_of, password
from kingbus.cli.common.server_url import SERVER_URL, server_url

if TYPE_CHECKING:
    from kingbus.binlog.gtid import GtidSet
    from kingbus.procedures.restore.target import Target

Before = Annotated[str, typer.Option("--before", help="End right before this transaction (GTID).")]
After = Annotated[str, typer.Option("--after", help="End right after this transaction (GTID).")]
Until = Annotated[
    str,
    typer.Option("--until", help="End at this time; local unless it names a time zone."),
]
Only = Annotated[
    list[str] | None,
    typer.Option("--only", help="Apply only these tables: 'DB.TABLE,DB.*'; may be repeated."),
]
TargetUrl = Annotated[str, typer.Option("--target", help=f"The restored server: {SERVER_URL}.")]
TargetPassword = Annotated[
    Path | None,
    typer.Option(
        "--target-password-file",
        help="File with the password for --target (or KINGBUS_TARGET_PASSWORD).",
    ),
]


@contextmanager
def opened_target(url: str, password_file: Path | None) -> "Iterator[Target]":
    """The restored server, without a connection yet."""
    _, user, address = server_url(
        url, "--target", password="--target-password-file or KINGBUS_TARGET_PASSWORD"
    )
    from kingbus.inputs.addresses import Address
    from kingbus.procedures.restore.target import Target
    from kingbus.security.secrets import Secret

    secret = Secret(password(password_file, "KINGBUS_TARGET_PASSWORD") or "")
    server = Target(Address.parse(address), user=user, password=secret)
    try:
        yield server
    finally:
        server.close()


def chosen_tables(only: list[str] | None) -> list[str]:
    """The patterns of --only; none without it."""
    from kingbus.inputs.table_patterns import TablePatterns

    try:
        return list(TablePatterns.parse(",".join(only)).texts) if only else []
    except ValueError as error:
        raise UsageError(f"--only {error}") from None


def chosen_end(before: str, after: str, until: str, *, is_implied: bool = False) -> BeginRecovery:
    """The end that the options name; empty if none is given and it `is_implied`."""
    count = sum(map(bool, (before, after, until)))
    if not count and is_implied:
        return {}
    if count != 1:
        raise UsageError("give the end by one of --before GTID, --after GTID and --until TIME")
    if until:
        return {"until": moment_of("--until", until).isoformat()}
    one_gtid(before or after, "--before" if before else "--after")
    return {"before": before} if before else {"after": after}


def left_out_by(without: list[str]) -> "GtidSet":
    """The transactions that --without names, one by one or as sets."""
    from kingbus.binlog.gtid import GtidSet, MalformedGtidSetError
    from kingbus.recovery.plan import LEFT_OUT_MAX
    from kingbus.search.question import transactions

    found = GtidSet()
    for text in without:
        try:
            named = transactions(text)
        except MalformedGtidSetError as error:
            raise UsageError(f"--without: {error}") from error
        if not named:  # as from an unset variable in a script
            raise UsageError(f"--without: {text!r} names no transaction")
        found.update(named)
    if found.count() > LEFT_OUT_MAX:
        raise UsageError(f"--without: at most {LEFT_OUT_MAX} transactions can be left out")
    return found


def one_gtid(text: str, option: str) -> "GtidSet":
    """The GTID of one transaction."""
    from kingbus.binlog.gtid import MalformedGtidSetError
    from kingbus.recovery.plan import one_transaction

    try:
        return one_transaction(text)
    except MalformedGtidSetError as error:
        raise UsageError(f"{option}: {error}") from error
