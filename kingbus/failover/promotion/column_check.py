"""Reads the tables' definitions at both servers of a switchover, and refuses a candidate with other columns.

The definitions are compared as `relay.source.choice.columns` compares table maps. Unlike the maps, definitions exist
for every table, and have signs, names and character sets at every server.
"""

import re
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import batched, groupby
from typing import Final

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.texts import decode_if_bytes, escape_and_truncate, quote_shell_word
from kingbus.failover.promotion.observations import PromotionObservations, PromotionStepKind
from kingbus.failover.shared.observations import PromotionError
from kingbus.failover.verify.definitions import Column
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.statements.redefinitions import ALL_COLUMNS
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS_SQL, QualifiedTableName

READ_SECONDS_MAX: Final = 5.0
_POLL_SECONDS: Final = 0.5
_TABLES_PER_QUERY: Final = 500
_CATCH_UP_STEPS: Final = frozenset(
    {
        *(PromotionStepKind.INSTALL, PromotionStepKind.APPLY, PromotionStepKind.START),
        *(PromotionStepKind.ATTACH, PromotionStepKind.RELEASE, PromotionStepKind.WAIT),
    }
)
_FIELDS: Final = ("COLUMN_NAME", "DATA_TYPE", "COLUMN_TYPE", "IS_NULLABLE", "COLLATION_NAME", "EXTRA")
_WHERE_SQL: Final = "WHERE table_schema = %s AND table_name IN %s"
_USER_TABLES_SQL: Final = f"tables WHERE CAST(table_schema AS BINARY) NOT IN {SYSTEM_SCHEMAS_SQL}"
_COLUMNS_SQL: Final = (
    f"SELECT table_schema, table_name, ordinal_position, {', '.join(_FIELDS)}"  # noqa: S608
    f" FROM information_schema.columns {_WHERE_SQL}"
)
type TableColumns = Mapping[QualifiedTableName, Sequence[Column]]
_UNDECODED_PATTERN: Final = re.compile(
    r"^(?:tiny|medium|long)(?=text|blob)|(?:(?<=char)|(?<=varbinary)|(?<=^float)|(?<=^double))\([\d,]+\)"
    r"|(?<=^decimal\()\d+"
)
"""Matches the parts of a type that change no decoded value: most lengths, and a DECIMAL's precision."""


@dataclass(frozen=True, slots=True)
class Reading:
    """The columns of the tables that differ, at the old server and at the candidate."""

    old: dict[QualifiedTableName, Sequence[Column]] = field(default_factory=dict)
    new: dict[QualifiedTableName, Sequence[Column]] = field(default_factory=dict)
    trouble: str = ""
    """Why not all tables were read."""


def read_differing_tables(
    account: OperatorAccount, old_address: str, new_address: str, seconds: float, tables: Iterable[QualifiedTableName]
) -> Reading:
    """Compare `tables`, or all if there are none, for as long as `seconds` allow."""
    found, deadline = Reading(), time.monotonic() + seconds
    with (
        closing(account.create_server_connection(old_address, seconds=seconds)) as old,
        closing(account.create_server_connection(new_address, seconds=seconds)) as new,
    ):
        try:
            tables = tables or old.list_table_names(_USER_TABLES_SQL)
            for schema, group in groupby(sorted(tables, key=lambda it: (it.schema, it.name)), lambda it: it.schema):
                for names in batched((each.name for each in group), _TABLES_PER_QUERY, strict=False):
                    if time.monotonic() > deadline:
                        return Reading(found.old, found.new, f"the time ran out at {schema}.{names[0]}")
                    # In this order, the candidate cannot show a logged change that the old server's answer lacks.
                    after, before = _read_columns(new, schema, names), _read_columns(old, schema, names)
                    other = {it for it in before.keys() & after.keys() if describe_difference(before[it], after[it])}
                    if other:
                        other -= old.list_table_names(f"tables {_WHERE_SQL} AND table_type = 'VIEW'", schema, names)
                    for table in other:
                        found.old[table], found.new[table] = before[table], after[table]
        except ServerError as error:
            return Reading(found.old, found.new, str(error))
    return found


def _read_columns(server: AdminServerConnection, schema: str, names: Sequence[str]) -> TableColumns:
    found: dict[QualifiedTableName, list[Column]] = {}
    for row in sorted(server.rows(_COLUMNS_SQL, (schema, names)), key=lambda row: row[2]):
        its_schema, name, _, *values = map(decode_if_bytes, row)
        column = Column.from_information_schema_row(dict(zip(_FIELDS, values, strict=True)))
        found.setdefault(QualifiedTableName(its_schema, name), []).append(column)
    return found


@dataclass(eq=False, repr=False)
class ColumnCheck:
    """Compares the columns in the background, while the old source still takes writes.

    A difference may come from a logged ALTER that the candidate has yet to apply. So it counts only if a second reading
    shows it too, after the candidate has applied all that the old source had at the first.

    `read` compares some tables, or all. `fetch_redefined` returns the columns that the candidate's own logged
    statements redefine: readers get those statements, or else the relay refuses the server.
    """

    read: Callable[[Collection[QualifiedTableName]], Reading]
    fetch_redefined: Callable[[], Mapping[str, Collection[str]]]
    report: Callable[[str], None]
    is_accepted: bool

    def __post_init__(self) -> None:
        self._reading: Future[Reading] | None = None
        self._suspects: TableColumns = {}
        self._target: DatabaseServerFacts | None = None
        self._differences: dict[str, str] = {}
        self._is_done = False

    def hold_back(self, observed: PromotionObservations, step: PromotionStepKind) -> str:
        """Return why the step must wait, or "". Raises PromotionError for other columns that are not accepted."""
        if self._is_done or observed.old.state is None:
            return ""
        address = observed.new.address
        if self._reading is None:
            self._target = self._target or observed.old.state
            if self._suspects and not has_caught_up(observed, self._target):
                why = f"{address} has other columns, and has yet to apply the statements that may change them"
                return "" if step in _CATCH_UP_STEPS else why
            self._reading = run_in_daemon_thread(partial(self.read, self._suspects))
        if has_ended := bool(wait([self._reading], _POLL_SECONDS).done):
            self._take(self._reading.result())
        if not has_ended or self._suspects:
            return f"the columns at {address} are being compared with those at {observed.old.address}"
        self._is_done = True
        if self._differences:
            named = ", ".join(f"{table} ({text})" for table, text in sorted(self._differences.items()))
            text = f"{address} has other columns in {escape_and_truncate(named, 500)}"
            if not self.is_accepted:
                raise PromotionError(
                    f"{text}, and readers get no statement for that",
                    hint="make the tables alike. Or wait until each reader has all that the relay has, make the same "
                    "change of columns at each replica, stop the connectors that track the schema, and go on: "
                    f"kingbus source failover --to {quote_shell_word(address)} --accept-unproven. Afterwards start "
                    "those connectors so that they read the schema anew",
                )
            self.report(f"warning: {text}. Each reader needs these columns")
        return ""

    def _take(self, found: Reading) -> None:
        settled = {table for table, columns in found.old.items() if self._suspects.get(table) == columns}
        redefined = self.fetch_redefined() if settled else {}
        for table in settled:
            explained = redefined.get(str(table).casefold(), ())
            if text := describe_difference(found.old[table], found.new[table], explained):
                self._differences[str(table)] = text
        if found.trouble:
            self.report(f"warning: not all tables' columns were compared: {escape_and_truncate(found.trouble, 300)}")
        self._suspects = {table: columns for table, columns in found.old.items() if table not in settled}
        self._reading = self._target = None


def describe_difference(old: Sequence[Column], new: Sequence[Column], explained: Collection[str] = ()) -> str:
    """Say what a reader with the `old` columns would decode wrongly, apart from the case-folded names `explained`."""
    if ALL_COLUMNS in explained:
        return ""
    old, new = ([each for each in side if each.name.casefold() not in explained] for side in (old, new))
    if len(old) != len(new):
        return f"{len(new)} columns instead of {len(old)}"
    for was, now in zip(old, new, strict=True):
        if was.name.casefold() != now.name.casefold():
            return f"{was.name} has given its place to {now.name}"
        if _name_decoding(was) != _name_decoding(now):
            return f"{was} has become {now}"
        # For a TIMESTAMP, the versions' defaults differ.
        if now.is_nullable and not was.is_nullable and was.kind != "timestamp":
            return f"{was.name} may now be NULL"
    return ""


def _name_decoding(column: Column) -> tuple[str, str]:
    if column.kind in {"enum", "set"}:
        return column.full_type, ""
    declared = _UNDECODED_PATTERN.sub("", column.full_type)
    charset = column.collation.partition("_")[0].replace("mb3", "mb4")
    return declared if column.kind.endswith("int") else declared.removesuffix(" unsigned"), charset


def has_caught_up(observed: PromotionObservations, old: DatabaseServerFacts) -> bool:
    """Return whether the candidate has all that it will get of the transactions in `old`, an earlier observation."""
    relay, new = observed.relay, observed.new
    wanted = old.executed.subtract(relay.accepted_lost_gtids)
    if observed.accepts_data_loss and relay.status != "running":
        wanted = relay.required_gtids
    return not new.missing_gtids(wanted)
