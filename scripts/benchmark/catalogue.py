"""Every row of the benchmark: what is measured, and against which reference.

A target guards against a regression: kingbus meets it at the default settings on a quiet machine.
A row without a target is still shown beside its reference.

Pure. In every row that is compared less is better, so two commits can be compared without knowing
what a row means.
"""

import enum
from collections.abc import Iterator
from dataclasses import dataclass, replace

READERS = 10
"""Readers in rows with several at once."""
ELECTION_TIMEOUT_SECONDS = 1.0
"""Of the nodes that lose their leader; each election uses 1 to 2 times this."""


class How(enum.Enum):
    """How a value is judged; the text appears in the table before the target."""

    SPEED = "≥"
    """The reference's seconds over its own, for the same bytes: at least the target."""
    ADDED = "+ ≤"
    """Its own value minus the reference's: at most the target, in the row's unit."""
    FACTOR = "times ≤"
    """Its own value over the reference's: at most the target."""
    LIMIT = "≤"
    """Its own value: at most the target, in the row's unit."""
    TOLD = ""
    """Not judged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One line of the report."""

    name: str
    unit: str = "s"
    series: str = ""
    """The name under which values are recorded, if not the row's own."""
    how: How = How.TOLD
    reference: str = ""
    target: float | None = None
    reads: int = 1
    """How many times the binary log is transferred in the measured time."""
    reference_reads: int = 1
    is_reference: bool = False
    """Whether another program than kingbus is measured."""
    is_compared: bool = True
    """False for a row that explains others, and in which less is not better."""
    takes_longest: bool = False
    """Whether the worst value counts, not the median."""
    by_turn: bool = True
    """Whether values can be compared within a turn."""
    may_end_early: bool = False
    """Whether a slow row has fewer turns, so that only the first ones have a reference."""

    @property
    def source(self) -> str:
        """Where its values are."""
        return self.series or self.name


@dataclass(frozen=True, slots=True, kw_only=True)
class Floor:
    """An absolute rate to reach on two cores, whatever the references do."""

    part: str
    row: str
    quantity: str
    """`events_per_second` or `mb_per_second`."""
    at_least: float


MYSQLBINLOG = "mysqlbinlog --raw"
SOURCE_DUMP = "dump of the source"
INGEST_ONE = "ingest 1 node"
INGEST_THREE = "ingest 3 nodes"
DUMP = "dump"
DUMP_AS_REPLICA = "dump as a replica"
DUMP_TO_MANY = f"dump to {READERS} readers"
FIND_TABLE = "find by table"
INGEST_ONE_TLS = f"{INGEST_ONE} over TLS"
INGEST_THREE_TLS = f"{INGEST_THREE}, TLS between them"
SOURCE_DUMP_TLS = f"{SOURCE_DUMP} over TLS"
SOURCE_DUMP_TO_MANY_TLS = f"{SOURCE_DUMP} to {READERS} over TLS"
DUMP_TLS = f"{DUMP} over TLS"
DUMP_TO_MANY_TLS = f"{DUMP_TO_MANY} over TLS"

THROUGHPUT = (
    Row(name=MYSQLBINLOG, is_reference=True),
    Row(name=SOURCE_DUMP, is_reference=True),
    Row(name=INGEST_ONE, how=How.SPEED, reference=MYSQLBINLOG, target=0.6),
    Row(name=DUMP, how=How.SPEED, reference=SOURCE_DUMP, target=0.6),
    Row(name=DUMP_AS_REPLICA, how=How.SPEED, reference=SOURCE_DUMP, target=1.0),
    Row(name=DUMP_TO_MANY, how=How.SPEED, reference=DUMP, reads=READERS),
    Row(name=FIND_TABLE, how=How.SPEED, reference=MYSQLBINLOG),
    Row(name=INGEST_THREE, how=How.SPEED, reference=MYSQLBINLOG, target=0.3),
    Row(name=INGEST_THREE_TLS, how=How.SPEED, reference=INGEST_THREE),
)
MIXED = (
    *(replace(row, target=0.6) if row.name == INGEST_THREE else row for row in THROUGHPUT),
    Row(name="the same against mysqlbinlog", series=INGEST_THREE_TLS, how=How.SPEED, reference=MYSQLBINLOG, target=0.5),
    Row(name=INGEST_ONE_TLS, how=How.SPEED, reference=INGEST_ONE),
    Row(name=SOURCE_DUMP_TLS, is_reference=True),
    Row(name=DUMP_TLS, how=How.SPEED, reference=SOURCE_DUMP_TLS),
    Row(name=SOURCE_DUMP_TO_MANY_TLS, is_reference=True, reads=READERS),
    Row(
        name=DUMP_TO_MANY_TLS, how=How.SPEED, reference=SOURCE_DUMP_TO_MANY_TLS, reads=READERS, reference_reads=READERS
    ),
)

AT_SOURCE, AT_LEADER, AT_FOLLOWER = "the source", "the leader", "a follower"


def latency_name(share: str, place: str) -> str:
    """The row of a percentile (`p50`) of all transactions, at a place."""
    return f"latency {share} at {place}"


CPU_MILLISECONDS = {AT_LEADER: 1.15, AT_FOLLOWER: 0.9}
FAST_PATH_SHARE = "batches on the fast path"


def transaction_cpu_name(place: str) -> str:
    """The row of a node's CPU time for each transaction that comes alone."""
    return f"CPU of a transaction, {place}"


LATENCY = tuple(
    Row(name=latency_name(share, AT_SOURCE), unit="ms", is_reference=True)
    if place == AT_SOURCE
    else Row(name=latency_name(share, place), unit="ms", how=How.ADDED, reference=latency_name(share, AT_SOURCE))
    for share in ("p50", "p99")
    for place in (AT_SOURCE, AT_LEADER, AT_FOLLOWER)
) + tuple(
    Row(name=transaction_cpu_name(place), unit="ms", how=How.LIMIT, target=most)
    for place, most in CPU_MILLISECONDS.items()
)
LATENCY += (Row(name=FAST_PATH_SHARE, unit="%", is_compared=False),)

CLIENTS = {1: None, 16: 1.5, 64: 1.2}
"""Numbers of clients, with the target for their commits relative to a MySQL replica's."""
BY_REPLICA, BY_RELAY, MEMBER_DOWN = "a MySQL replica", "3 nodes", "2 of 3 nodes"
ETCD_PUT = "put, 1 at once, 3 etcd members"


def commit_name(clients: int, acknowledger: str) -> str:
    """The row of a semi-sync commit while so many clients write."""
    return f"commit, {clients} at once, {acknowledger}"


def fast_path_name(clients: int, acknowledger: str) -> str:
    """The row of the share of batches on the fast path meanwhile."""
    return f"fast path, {clients} at once, {acknowledger}"


def _commit_row(clients: int, acknowledger: str) -> Row:
    return Row(
        name=commit_name(clients, acknowledger),
        unit="ms",
        how=How.FACTOR,
        reference=commit_name(clients, BY_REPLICA),
        target=CLIENTS[clients],
    )


COMMITS = (
    *(
        row
        for clients in CLIENTS
        for row in (
            Row(name=commit_name(clients, BY_REPLICA), unit="ms", is_reference=True),
            _commit_row(clients, BY_RELAY),
        )
    ),
    _commit_row(1, MEMBER_DOWN),
    Row(name=ETCD_PUT, unit="ms", is_reference=True),
    Row(
        name=f"{commit_name(1, BY_RELAY)}, against etcd",
        series=commit_name(1, BY_RELAY),
        unit="ms",
        how=How.FACTOR,
        reference=ETCD_PUT,
    ),
    *(
        Row(name=fast_path_name(clients, acknowledger), unit="%", is_compared=False)
        for clients, acknowledger in (*((each, BY_RELAY) for each in CLIENTS), (1, MEMBER_DOWN))
    ),
)

FAILOVER_SERIES = "silence after a kill"
FAILOVER = (
    Row(name="silence after a kill, median", series=FAILOVER_SERIES, how=How.LIMIT, target=0.2, by_turn=False),
    Row(
        name="silence after a kill, longest",
        series=FAILOVER_SERIES,
        how=How.LIMIT,
        target=0.5,
        takes_longest=True,
        by_turn=False,
    ),
)

START_SHORT = "cold start, 1/8 of the log"
START_WHOLE = "cold start, whole log"
STARTUP = (
    Row(name=START_SHORT),
    # The start should not depend on the log's size; a fifth is allowed for noise.
    Row(name=START_WHOLE, how=How.FACTOR, reference=START_SHORT, target=1.2),
)

REPLICAS_ATTACHED = 1000
"""Replicas of one node, at any scale: the targets are for so many."""
REPLICA_MEMORY = "memory of an attached replica"
REPLICAS_SILENT = "CPU of a silent replica"
REPLICA_WAKE = "CPU to wake a replica"
REPLICAS_CPU = "CPU at 10 transactions/s"
REPLICAS_P50 = "latency p50 to all replicas"
REPLICAS_P99 = "latency p99 to all replicas"
REPLICAS = (
    Row(name=REPLICA_MEMORY, unit="kB"),
    Row(name=REPLICAS_SILENT, unit="µs/s"),
    Row(name=REPLICA_WAKE, unit="µs", how=How.LIMIT, target=30.0),
    Row(name=REPLICAS_CPU, unit="%"),
    Row(name=REPLICAS_P50, unit="ms", how=How.LIMIT, target=80.0),
    Row(name=REPLICAS_P99, unit="ms"),
)

FORMS_AT_REST = {
    "as it is": {},
    "zstd": {"compress": "zstd"},
    "zstd level 3": {"compress": "zstd", "level": 3},
    "sealed": {"encrypt": "cluster-key"},
    "zstd, sealed": {"compress": "zstd", "encrypt": "cluster-key"},
}
"""The forms in which a node's disk can hold the log, with their section `at-rest`."""


def at_rest_name(what: str, form: str) -> str:
    """The row of `ingest`, `dump` or `on disk` with a form."""
    return f"{what}, {form}"


AT_REST = tuple(
    Row(name=at_rest_name(what, form), unit=unit)
    for what, unit in (("ingest", "s"), ("dump", "s"), ("on disk", "%"))
    for form in FORMS_AT_REST
)

LARGE_ROW_PLAIN = "commit of a 16 MB row, semi-sync"
LARGE_ROW_TLS = "commit of a 16 MB row, semi-sync over TLS"
LARGE_ROW = (
    Row(name=LARGE_ROW_PLAIN, unit="ms"),
    Row(name=LARGE_ROW_TLS, unit="ms", how=How.FACTOR, reference=LARGE_ROW_PLAIN, target=1.3),
)

AS_COMMITTED, AS_LARGE_ENTRIES, OF_THE_SOURCE = "as committed", "large entries", "the source"
CATCHES_UP = "catch-up"
CATCHES_UP_TLS = "catch-up over TLS"
CATCHES_UP_FILTERED = "filtered catch-up"
RECONNECTS = "reconnect by GTID"
FIND_GTID = "find by GTID"
FIND_STATEMENT = "find by statement"
LATER_LOG = "later log of an undo"
PLAN_WITHOUT = "plan --without"
EXPORT = "binlog export"
ARCHIVER = "archiver"
LOG_ON_DISK, INDEX_ON_DISK = "log on disk", "index on disk"
NOTES_CPU = "CPU of an entry until it has notes"
SETTLING_CPU = "CPU of an entry until the node is idle"
LEADER_MEMORY = "memory of the leader"
_LEADER_MEMORY = Row(name=LEADER_MEMORY, unit="MB", how=How.LIMIT, target=250.0, takes_longest=True, by_turn=False)


def form_name(what: str, form: str) -> str:
    """The row of a measurement with a form of the log, or with the source."""
    return f"{what}, {form}"


def _reading(what: str, reference: str = "", target: float | None = None) -> Iterator[Row]:
    """The rows of one way to read. Their seconds are CPU time, for the whole log."""
    row = Row(name="", by_turn=False, may_end_early=True)
    if reference == form_name(what, OF_THE_SOURCE):
        yield replace(row, name=reference, is_reference=True)
    yield replace(row, name=form_name(what, AS_LARGE_ENTRIES))
    how = How.SPEED if reference else How.TOLD
    name = form_name(what, AS_COMMITTED)
    yield replace(row, name=name, how=how, reference=reference, target=target)


COMMITTED = (
    *_reading(CATCHES_UP, form_name(CATCHES_UP, OF_THE_SOURCE), 1.0),
    *_reading(CATCHES_UP_TLS, form_name(CATCHES_UP_TLS, OF_THE_SOURCE), 1.0),
    *_reading(CATCHES_UP_FILTERED),
    *_reading(RECONNECTS, form_name(RECONNECTS, OF_THE_SOURCE), 3.0),
    *_reading(FIND_TABLE, form_name(FIND_TABLE, AS_LARGE_ENTRIES), 1.0),
    *_reading(FIND_GTID, form_name(FIND_GTID, AS_LARGE_ENTRIES)),
    *_reading(FIND_STATEMENT, form_name(FIND_STATEMENT, AS_LARGE_ENTRIES), 1.0),
    *_reading(LATER_LOG, form_name(LATER_LOG, AS_LARGE_ENTRIES), 1.0),
    *_reading(PLAN_WITHOUT),
    *_reading(EXPORT, form_name(CATCHES_UP, OF_THE_SOURCE)),
    *_reading(ARCHIVER, form_name(CATCHES_UP, OF_THE_SOURCE)),
    *(
        Row(name=form_name(what, form), unit="%")
        for what in (LOG_ON_DISK, INDEX_ON_DISK)
        for form in (AS_LARGE_ENTRIES, AS_COMMITTED)
    ),
    Row(name=NOTES_CPU, unit="µs"),
    Row(name=SETTLING_CPU, unit="µs"),
    _LEADER_MEMORY,
)

MEMORY = (
    Row(name="anonymous memory of a node", unit="MB", how=How.LIMIT, target=250.0, takes_longest=True, by_turn=False),
)

WORKLOADS = ("small", "rows", "mixed")
COMMITTED_PART = "committed-small"
CASES = {
    COMMITTED_PART: "a relay that keeps up; s and MB/s are of CPU time",
    **dict.fromkeys((*WORKLOADS, "at-rest"), "large entries, of a relay that catches up"),
}
"""Which log a part is about, for its title."""
PARTS: dict[str, tuple[Row, ...]] = {
    **{name: MIXED if name == "mixed" else THROUGHPUT for name in WORKLOADS},
    "latency": LATENCY,
    "semi-sync": COMMITS,
    "replicas": REPLICAS,
    "large-row": LARGE_ROW,
    "failover": FAILOVER,
    "startup": STARTUP,
    "at-rest": AT_REST,
    COMMITTED_PART: COMMITTED,
}
WHOLE_RUN = "memory"
"""Not a part that is run, but a summary of the others."""

FLOORS = (
    Floor(part="small", row=INGEST_THREE, quantity="events_per_second", at_least=500_000),
    Floor(part="small", row=INGEST_ONE, quantity="events_per_second", at_least=928_000),
    Floor(part="mixed", row=DUMP, quantity="mb_per_second", at_least=1392),
)


def rows_of(part: str) -> tuple[Row, ...]:
    """The rows of a part, in the order of the report."""
    return MEMORY if part == WHOLE_RUN else PARTS[part]


def row_named(part: str, name: str) -> Row | None:
    """A row of a part; None if this version does not have it (from an older report)."""
    if part != WHOLE_RUN and part not in PARTS:
        return None
    return next((row for row in rows_of(part) if row.name == name), None)


def floors_of(part: str, row: str) -> Iterator[Floor]:
    """The absolute rates that a row should reach."""
    return (floor for floor in FLOORS if (floor.part, floor.row) == (part, row))
