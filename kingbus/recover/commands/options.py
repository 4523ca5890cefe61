"""Defines and parses the options that the `kingbus recover` commands and `kingbus binlog find` share, and words what
they report alike.

The options say where a point-in-time recovery stops, which tables and transactions it applies, which transactions a
command selects (--from, --to, --table, --connection), and at which server it logs in, and as whom (--target, --as).
The reports are a summary of the selection, and the verdict on the result.
"""

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import BeginRecovery
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_to_one_line, format_and_n_more_suffix, format_count_with_noun
from kingbus.cli.common import option_values
from kingbus.cli.common.operator_login import build_operator_account, parse_address_option
from kingbus.cli.common.option_values import SERVER_URL_FORMAT_TEXT, parse_server_url, parse_time_option
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.output import print_stderr
from kingbus.recover.mistakes.finding import SelectionSummary

if TYPE_CHECKING:
    from kingbus.mysql.binlog.gtid import GtidSet
    from kingbus.recover.run.target import RestoredServer


EndBeforeGtidOption = Annotated[str, typer.Option("--before", help="End right before this transaction (GTID).")]
EndAfterGtidOption = Annotated[str, typer.Option("--after", help="End right after this transaction (GTID).")]
EndTimeOption = Annotated[str, typer.Option("--until", help="End at this time; local unless it names a time zone.")]
WithoutGtidsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--without",
        help="Leave out this transaction (GTID, a set, or - for those on stdin) and apply the rest; may be repeated.",
    ),
]
WithoutFromOption = Annotated[
    str | None,
    typer.Option(
        "--without-from",
        help="Leave out the transactions that `binlog find` lists with this time as --from. It "
        "is combined with --without-to, --without-table and --without-connection.",
    ),
]
WithoutToOption = Annotated[
    str | None, typer.Option("--without-to", help="Like --to of `binlog find`; see --without-from.")
]
WithoutTableOption = Annotated[
    str | None, typer.Option("--without-table", help="Like --table of `binlog find`; see --without-from.")
]
WithoutConnectionOption = Annotated[
    int | None,
    typer.Option(
        "--without-connection",
        metavar="ID",
        parser=option_values.parse_connection_id,
        help="Like --connection of `binlog find`; see --without-from.",
    ),
]
OnlyTablesOption = Annotated[
    list[str] | None,
    typer.Option("--only", help="Apply only these tables: 'DB.TABLE,DB.PREFIX*,!DB.EXCLUDED'; may be repeated."),
]
AcceptInexactOption = Annotated[
    bool,
    typer.Option("--accept-inexact", help="Go on although the result may not be exact. The exit code is then 4."),
]
TargetOption = Annotated[
    str, typer.Option("--target", help=f"The restored server: HOST:PORT with --as, or {SERVER_URL_FORMAT_TEXT}.")
]
TargetUserOption = Annotated[str | None, typer.Option("--as", metavar="USER", help="Log in to --target as this user.")]
TargetPasswordFileOption = Annotated[
    Path | None,
    typer.Option("--target-password-file", help="File with the password for --target (or KINGBUS_TARGET_PASSWORD)."),
]

_LISTED_NAMES_MAX: Final = 10

TableFilterOption = Annotated[
    str | None,
    typer.Option(
        "--table", help="Select transactions that changed one of these tables: 'DB.TABLE,DB.PREFIX*,!DB.EXCLUDED'."
    ),
]
FromTimeOption = Annotated[
    str | None, typer.Option("--from", help="Select transactions committed at this time or later.")
]
ToTimeOption = Annotated[
    str | None, typer.Option("--to", help="Select transactions committed at this time or earlier.")
]
ConnectionIdOption = Annotated[
    int | None,
    typer.Option(
        "--connection",
        metavar="ID",
        parser=option_values.parse_connection_id,
        help="Select transactions made by this connection to the source, as CONNECTION_ID() shows it.",
    ),
]


def format_utc_time(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")


def build_binlog_search_conditions(
    since: str | None, until: str | None, table: str | None, connection: int | None, *, prefix: str = "--"
) -> dict[str, str]:
    """Validate the --from, --to, --table and --connection options, and return the given options as conditions for a
    binlog search, with times in UTC. `prefix` is prepended to option names in error messages. Raises UsageError.
    """
    given = {"from": since, "to": until, "table": table, "connection": connection}
    texts = {name: str(value) for name, value in given.items() if value is not None}
    if not texts:
        return {}
    from kingbus.recover.search.question import SearchOptionError, SearchRequest

    for name, text in texts.items():
        # Refuse an empty option value, which may come from an unset shell variable. Ignoring that filter would select
        # more transactions than the user intended.
        if not text.strip():
            raise UsageError(f"{prefix}{name} is empty")
        if name in {"from", "to"}:
            texts[name] = format_utc_time(option_values.parse_time_option(f"{prefix}{name}", text))
    try:
        SearchRequest(texts, limit=1)
    except SearchOptionError as error:
        raise UsageError(f"{prefix}{error}", hint=error.hint) from error
    return texts


def parse_gtid_arguments(texts: Sequence[str], option: str) -> GtidSet:
    """Parse GTIDs and GTID sets into one set. The argument `-` reads them from stdin, because a command line has a
    limited length.
    """
    from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
    from kingbus.recover.search.question import SELECTED_TRANSACTIONS_MAX, transactions

    found = GtidSet()
    for text in texts:
        try:
            named = transactions(",".join(sys.stdin.read().split()) if text == "-" else text)
        except (MalformedGtidSetError, UnicodeError) as error:
            raise UsageError(f"{option}: {error}") from error
        # Refuse an empty GTID set, which may come from an unset variable in a script.
        if not named:
            raise UsageError(f"{option}: {text!r} names no transaction")
        found.update(named)
    if found.count() > SELECTED_TRANSACTIONS_MAX:
        raise UsageError(f"{option}: at most {SELECTED_TRANSACTIONS_MAX:,} transactions can be named at once")
    return found


def parse_login(user: str | None, target: str | None) -> tuple[str, str]:
    """Return the user and the address, which is "" for the current source. Raises UsageError."""
    if target is None:
        if user is None:
            raise UsageError("name your login at the source: --as USER, or --target")
        return user, ""
    if "@" not in target and "://" not in target:
        if user is None:
            raise UsageError(f"--target must be HOST:PORT with --as USER, or {SERVER_URL_FORMAT_TEXT}")
        return user, str(parse_address_option("--target", target))
    _, named, address = parse_server_url(
        target, "--target", password="--target-password-file or KINGBUS_TARGET_PASSWORD"
    )
    if user not in {None, named}:
        raise UsageError("--as and --target name different users")
    return named, address


class TargetLogin:
    """The restored server of --target, and the account there. Creating it may ask for the password."""

    def __init__(self, user: str | None, target: str, password_file: Path | None, *, reads_stdin: bool) -> None:
        if not target:
            raise UsageError("name the restored server with --target HOST:PORT")
        user, self._address = parse_login(user, target)
        self._account = build_operator_account(
            "--as", user, password_file, servers=[self._address], reads_stdin=reads_stdin
        )

    def opened(self) -> closing[RestoredServer]:
        """Return the server for a `with` block. The connection is opened on first use."""
        from kingbus.recover.run.target import RestoredServer

        account, address = self._account, Address.parse(self._address)
        return closing(
            RestoredServer(address, user=account.user, password=account.password, policy=account.login_policy)
        )


def parse_recovery_target_options(before: str, after: str, until: str, *, is_implied: bool = False) -> BeginRecovery:
    """Return the point at which a point-in-time recovery stops, from --before, --after or --until.

    Raises UsageError unless exactly one of these options is given. With `is_implied`, giving none is allowed and
    returns an empty dict.
    """
    count = sum(map(bool, (before, after, until)))
    if not count and is_implied:
        return {}
    if count != 1:
        raise UsageError("give the end by one of --before GTID, --after GTID and --until TIME")
    if until:
        return {"until": parse_time_option("--until", until).isoformat()}
    parse_gtid_set_option(before or after, "--before" if before else "--after", is_single=True)
    return {"before": before} if before else {"after": after}


class OmittedTransactions:
    """The transactions that a point-in-time recovery must skip: the GTIDs given with --without, plus the transactions
    that match --without-from, --without-to, --without-table and --without-connection.
    """

    def __init__(
        self, without: list[str] | None, since: str | None, until: str | None, table: str | None, connection: int | None
    ) -> None:
        self.named = parse_gtid_arguments(without or [], "--without")
        self.reads_stdin = "-" in (without or ())
        self._conditions = build_binlog_search_conditions(since, until, table, connection, prefix="--without-")

    def __bool__(self) -> bool:
        return bool(self.named or self._conditions)

    def find_gtids_to_omit(self, api: AdminClient, channel: str, end: BeginRecovery) -> GtidSet:
        """Return the GTIDs that a point-in-time recovery must skip: the GTIDs from --without, plus those that a binlog
        search finds for the --without-* filters.

        Prints a summary of the matches on stderr. Raises KingbusError if the search may be incomplete or finds XA
        transactions.
        """
        if not self._conditions:
            return self.named
        from kingbus.mysql.binlog.gtid import GtidSet
        from kingbus.recover.mistakes.log.found import gtid_set_of_transactions
        from kingbus.recover.mistakes.selection import TransactionSelection, find_selected_transactions
        from kingbus.recover.search.question import transactions

        # If the relay has already received the recovery's last transaction, the search need not check the source for
        # newer transactions, because the recovery will not apply those.
        last = transactions(end.get("before") or end.get("after") or "")
        received = GtidSet.parse(api.get_binlog_server_status(channel=channel)["executed_gtid_set"])
        selection = TransactionSelection(
            search_conditions=self._conditions, is_relay_caught_up=bool(last) and received.contains(last)
        )
        summary = SelectionSummary()
        try:
            selected = find_selected_transactions(api, channel, selection, summary)
        finally:
            for line in format_selection_summary(summary):
                print_stderr(line)
        if summary.xa:
            raise KingbusError(
                "the selection has XA transactions, whose XA COMMIT is a transaction of its own",
                hint="name both parts of each with --without GTID",
            )
        return self.named.union(gtid_set_of_transactions(selected))


def parse_gtid_set_option(text: str, option: str, *, is_single: bool = False) -> GtidSet:
    """Parse an option's value as a GTID set, or as the GTID of exactly one transaction. Raises UsageError."""
    from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
    from kingbus.recover.plan.roll_forward import parse_single_gtid

    with as_usage_error(f"{option}:", MalformedGtidSetError):
        return parse_single_gtid(text) if is_single else GtidSet.parse(text)


def format_selection_summary(summary: SelectionSummary) -> Iterator[str]:
    """Yield the lines that summarize the transactions selected for an undo or a recovery: their count, commit times,
    connections, tables and rows. Yield nothing if no transaction was selected.
    """
    if not summary.transactions:
        return
    connections = [
        (
            f"{each['connection']} at server {each['server_id']}"
            if each["connection"]
            else f"unknown at server {each['server_id']}, whose binlog does not name the connection"
        )
        + f" ({format_count_with_noun(each['transactions'] or 0, 'transaction')})"
        for each in summary.connections
    ]
    tables = [f"{escape_to_one_line(table)} ({count:,})" for table, count in summary.tables.items()]
    rows = [f"{count:,} {kind.removesuffix('e')}ed" for kind, count in summary.rows.items()]
    if summary.uncounted:
        rows.append(f"unknown in {format_count_with_noun(summary.uncounted, 'transaction')}")
    times = " to ".join(dict.fromkeys(each or "unknown" for each in (summary.first, summary.last)))
    fields: Mapping[str, str] = {
        "committed": times,
        "connections": _format_truncated_name_list(connections, summary.connection_count),
        "tables": _format_truncated_name_list(tables, len(tables)),
        "rows": ", ".join(rows),
    }
    yield f"Selected: {format_count_with_noun(summary.transactions, 'transaction')}"
    yield from (f"  {name:<11}  {text or 'none'}" for name, text in fields.items())


def _format_truncated_name_list(names: Sequence[str], count: int) -> str:
    return ", ".join(names[:_LISTED_NAMES_MAX]) + format_and_n_more_suffix(count - _LISTED_NAMES_MAX)


def format_proof(rows: int, *, verb: str = "are", skipped: int = 0) -> str:
    """Say what an undo or a recovery has proven about the mistake's `rows`."""
    number = f"{rows:,} of {rows + skipped:,} rows" if skipped else format_count_with_noun(rows, "row")
    return (
        f"{'Except for the skipped rows, the' if skipped else 'The'} rows which the mistake "
        f"changed {verb} as they were before it ({number}), and every later logged change is kept."
    )


def format_transactions_since(count: int, *, counted_all: bool) -> str:
    return (
        f"{'' if counted_all else 'At least '}{format_count_with_noun(count, 'transaction')} "
        f"{'has' if count == 1 else 'have'} written to these tables since. What applications did "
        "because of the mistake is not taken back."
    )


def is_read_by_script(*, as_json: bool) -> bool:
    """Tell whether a warning on stdout may go unread, because the output is JSON or is redirected."""
    return as_json or not sys.stdout.isatty()


def warn_if_inexact(warnings: Sequence[str], *, skipped: int = 0, verb: str = "is", as_json: bool) -> None:
    """Say on stderr that a result is not exact, unless a person reads the result at a terminal."""
    if (warnings or skipped) and is_read_by_script(as_json=as_json):
        reasons = [*warnings, *([f"it skips {format_count_with_noun(skipped, 'changed row')}"] if skipped else [])]
        sys.stdout.flush()
        print_stderr(f"kingbus: warning: the result {_negate(verb)} exact: {'; '.join(reasons)}")


def _negate(verb: str) -> str:
    return "would not be" if verb == "would be" else f"{verb} not"


def format_exactness_verdict(warnings: Sequence[str], *, skipped: int = 0, verb: str = "is") -> str:
    """Return the last output line of an undo or a point-in-time recovery: "The result is exact.", or else a request to
    check the warnings and skipped rows printed above.
    """
    reasons = [format_count_with_noun(len(warnings), "warning")] if warnings else []
    reasons += [format_count_with_noun(skipped, "skipped row")] if skipped else []
    if not reasons:
        return f"The result {verb} exact."
    return f"The result {_negate(verb)} exact: check the {' and the '.join(reasons)} above."
