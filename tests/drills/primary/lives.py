"""Draws the life of a primary from a seed. Pure.

To add a trait of switches: name it in `Trait`, give it to one of `_FEATURED`, say in `_EXCLUDES` and `_list_barred`
where it cannot be, and play it in `Provider.switch`. If green has other settings then, `Event.after` says so. If the
relay may stop for it, `Event.needs` says so. A trait that fits only a few others belongs in `_ONLY_FEATURED`.
"""

import enum
import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tests.drills.primary import tables
from tests.support.installations import MYSQL_57, MYSQL_80, MYSQL_84

VERSIONS = (MYSQL_57, MYSQL_80, MYSQL_84)
READERS = ("replica", "debezium", "pymysqlreplication", "only-tables", "filtered")
REPLICA, DEBEZIUM, PYTHON, ONLY_TABLES, FILTERED = READERS
"""The last two are python-mysql-replication too: with its own list of tables, and as a user with `--tables`."""


class Kind(enum.StrEnum):
    """What happens to the primary."""

    REBOOT = "reboot"
    CRASH = "crash"
    SWITCH = "switch"
    LOST_END = "lost end"
    RESTORE = "restore in place"
    RESTORE_ELSEWHERE = "restore to a new server"
    PURGE = "purge"
    GTIDS = "change to GTIDs"
    COPY = "logical copy"
    """A new server takes over that a copy tool has filled with ordinary statements."""


class Trait(enum.StrEnum):
    """What a switch can have. A copy can have `BEHIND`."""

    UPGRADE = "upgrade"
    HEARTBEATS = "heartbeats"
    PURGED_HEARTBEATS = "purged heartbeats"
    COLUMN = "added column"
    BEHIND = "relay behind"
    PURGED_OVERLAP = "purged overlap"
    LAST_HEARTBEAT = "last heartbeat at blue"
    """The relay reads it after green was detached. Blue stays up, and logs more of them."""
    NEW_ADDRESS = "new address"
    """Blue keeps its address, stays up, and logs heartbeats."""
    CHECKSUM = "other binlog_checksum"
    METADATA = "other binlog_row_metadata"
    MAINTENANCE = "FLUSH and ANALYZE at green"
    LAST_MAINTENANCE = "last FLUSH and ANALYZE at blue"
    """The relay reads them after green was detached."""
    WIDE_KEYS = "widened keys"
    """Green changes the ids to BIGINT and purges the statements. All ids after the switch need that type."""
    ASSIGNED_GTIDS = "GTIDs assigned by green"
    """Green gives GTIDs of its own to blue's transactions. The relay changes to GTIDs afterwards."""
    LATE_GTIDS = "GTIDs switched on at green"
    """That happens as green takes over, while the relay is behind. The relay changes to GTIDs afterwards."""
    NO_LOG = "by way of a server without a log"
    """The address leads there for a moment, before it leads to green."""
    BACK_TO_BLUE = "back to blue for a moment"
    """The address leads there again after the relay has gone on at green."""
    BACKFILL = "backfill at green"
    """Green fills its added column in all orders, and blue changes some of them afterwards."""
    TRUNCATE = "TRUNCATE at green"
    """Green empties a table, and blue writes to it afterwards."""
    SWAP = "table swapped at green"
    """Green renames a copy of a table into its place, and blue writes to it afterwards."""
    BOTH_ADD = "a column added at both"
    """Green adds a column to a table, and blue then adds another."""
    COUNTED = "AUTO_INCREMENT column at green"
    """Green adds it to a table, and blue writes to that table afterwards."""
    DEFAULTS = "default dropped at green"
    """A new column loses its default, and blue then inserts a row."""
    CASCADE = "cascading key at green"
    """Green adds it, and blue deletes a parent afterwards."""
    LIKE = "a table made like one with green's column"
    """Green adds a last column to a table, and blue then runs CREATE TABLE ... LIKE."""
    EARLY_ROW = "row inserted at green"
    """Blue empties that table afterwards."""
    OWN_TABLE = "another provider's heartbeat"
    """Green writes to a table that has the name of Google's bookkeeping, although Amazon runs the server."""
    UNLOGGED = "keys widened without a log"
    """The statements of `WIDE_KEYS` are never logged, so green purges nothing."""
    INDEX = "CREATE INDEX at green"
    """It is logged for each table, after the keys were widened."""
    IDLE = "only heartbeats at blue's end"
    """Both green and the relay get them."""
    EARLY_GTIDS = "GTIDs switched on just before"
    """Green, blue and the relay change to GTIDs while green is attached. The switch follows without another write."""
    FAILBACK = "failback"
    """Green was the primary before the relay's start, and its log still has the orders of that time."""
    FUNCTION = "heartbeat that calls a function"
    """Green logs it as a statement, and the function writes to a table of the application."""


_UNPROVEN = frozenset(
    {
        *(Trait.BACKFILL, Trait.TRUNCATE, Trait.SWAP, Trait.BOTH_ADD, Trait.COUNTED, Trait.DEFAULTS, Trait.CASCADE),
        *(Trait.LIKE, Trait.EARLY_ROW, Trait.OWN_TABLE, Trait.FUNCTION),
    }
)
"""Nothing proves that readers can get these changes of green after blue's later ones, or do without them."""
_ONLY_FEATURED = _UNPROVEN | {Trait.UNLOGGED, Trait.INDEX, Trait.IDLE, Trait.EARLY_GTIDS, Trait.FAILBACK}
"""They are never drawn for the events around the featured one."""
_BRING_GTIDS = frozenset({Trait.ASSIGNED_GTIDS, Trait.LATE_GTIDS})
_RARE = _BRING_GTIDS | {Trait.WIDE_KEYS, Trait.NO_LOG, Trait.BACK_TO_BLUE}
"""They take long, so they are drawn less often."""
_EXCLUDES = {
    # The switch would lose transactions that readers need.
    Trait.PURGED_OVERLAP: {
        *(Trait.BEHIND, Trait.LATE_GTIDS),
        *(Trait.COLUMN, Trait.WIDE_KEYS, Trait.HEARTBEATS, Trait.MAINTENANCE),
    },
    # Connectors read the schema anew at the relay's end, so that must be blue's end, with no ALTER still to come.
    # No change to GTIDs is played after a gap.
    Trait.WIDE_KEYS: {Trait.BEHIND, Trait.COLUMN, *_BRING_GTIDS},
    Trait.ASSIGNED_GTIDS: {Trait.LATE_GTIDS},
    # The relay must still read blue.
    Trait.BEHIND: {Trait.LAST_HEARTBEAT, Trait.LAST_MAINTENANCE, Trait.NEW_ADDRESS},
    # No address moves.
    Trait.NEW_ADDRESS: {Trait.NO_LOG, Trait.BACK_TO_BLUE},
}
"""A switch that has drawn the key loses these traits."""


class Need(enum.Flag):
    """What the relay may ask of the operator after an event, apart from a new address."""

    NOTHING = 0
    PLACE = enum.auto()
    """The place at which the new server took over, because the logs cannot show it."""
    GTID_MODE = enum.auto()
    """A `gtid_mode` in which the primary sends its anonymous transactions."""
    DECISION = enum.auto()
    """Any command, because data has changed, is lost, or cannot be read."""


class Kill(enum.StrEnum):
    """When the leader is killed. If no advice is needed, it is killed once the readers have gone on."""

    AT_EVENT = "at the event"
    BEFORE_ADVICE = "before the advice is followed"
    AFTER_ADVICE = "after the advice is followed"


@dataclass(frozen=True, slots=True)
class Settings:
    """A primary's version and settings."""

    version: str = ""
    gtid_mode: str = "OFF"
    has_checksums: bool = True
    has_full_metadata: bool = True

    @property
    def has_gtids(self) -> bool:
        """Whether the primary writes GTIDs."""
        return self.gtid_mode == "ON"

    def __str__(self) -> str:
        words = [self.version, f"gtid_mode={self.gtid_mode}"]
        words += [] if self.has_checksums else ["no checksums"]
        return ", ".join(words + ([] if self.has_full_metadata else ["minimal metadata"]))


@dataclass(frozen=True, slots=True)
class Event:
    """One event in the life of a primary."""

    kind: Kind
    traits: frozenset[Trait] = frozenset()
    before: Settings = Settings()
    kill: Kill | None = None
    absent: frozenset[str] = frozenset()
    """Readers that are stopped before the event, and come back after it."""
    restarted: frozenset[str] = frozenset()
    """Readers that are restarted twice after the event."""
    begins_file: bool = False
    """Whether the primary begins a file just before, so that the absent readers stop at its beginning."""
    tries_offsets: bool = False
    """Whether dumps are started afterwards at the offsets that the relay and the primaries have given out."""
    shift: int = 1
    """By how many tables the numbers of the tables move, if a server starts."""

    @property
    def has_new_server(self) -> bool:
        """Whether another server takes over."""
        return self.kind in {Kind.SWITCH, Kind.RESTORE_ELSEWHERE, Kind.COPY}

    @property
    def is_lossy(self) -> bool:
        """Whether the first offer may be a gap."""
        if self.kind is not Kind.SWITCH:
            return self.kind not in {Kind.REBOOT, Kind.CRASH, Kind.GTIDS}
        is_unknown = (Trait.PURGED_HEARTBEATS if self.has_gtids_at_takeover else Trait.FAILBACK) in self.traits
        return is_unknown or self.has_unproven_changes or self.hides_statements

    @property
    def has_unproven_changes(self) -> bool:
        """Whether green has made changes at which every reader must stop."""
        return bool(self.traits & _UNPROVEN)

    @property
    def hides_statements(self) -> bool:
        """Whether green has changed tables by statements that no reader can get."""
        return Trait.WIDE_KEYS in self.traits or {Trait.COLUMN, Trait.EARLY_GTIDS} <= self.traits

    @property
    def brings_gtids(self) -> bool:
        """Whether the relay changes to GTIDs."""
        return self.kind is Kind.GTIDS or bool(self.traits & {*_BRING_GTIDS, Trait.EARLY_GTIDS})

    @property
    def has_gtids_at_takeover(self) -> bool:
        """Whether the relay pulls by GTID when it meets the new server."""
        return self.before.has_gtids or Trait.EARLY_GTIDS in self.traits

    @property
    def needs(self) -> Need:
        """What the relay may ask for. Bookkeeping and maintenance add nothing, as long as they can be read."""
        traits = self.traits
        if self.kind is not Kind.SWITCH or traits & {Trait.COLUMN, Trait.WIDE_KEYS, *_UNPROVEN}:
            return Need.DECISION
        if self.has_gtids_at_takeover:
            return Need.DECISION if Trait.PURGED_HEARTBEATS in traits else Need.NOTHING
        if Trait.FAILBACK in traits:
            return Need.DECISION
        needs = Need.PLACE if self.before.version == MYSQL_57 or Trait.PURGED_OVERLAP in traits else Need.NOTHING
        return needs | Need.GTID_MODE if Trait.LATE_GTIDS in traits else needs

    @property
    def after(self) -> Settings:
        """The primary's settings after the event."""
        return Settings(
            VERSIONS[VERSIONS.index(self.before.version) + (Trait.UPGRADE in self.traits)],
            "ON" if self.brings_gtids else self.before.gtid_mode,
            self.before.has_checksums != (Trait.CHECKSUM in self.traits),
            self.before.has_full_metadata != (Trait.METADATA in self.traits),
        )

    @property
    def details(self) -> list[str]:
        """What sets a switch or a copy apart."""
        if self.kind is not Kind.SWITCH:
            return sorted(self.traits)
        versions = f"{self.before.version} to {self.after.version}" if Trait.UPGRADE in self.traits else "same version"
        return [versions, *sorted(self.traits - {Trait.UPGRADE})]

    @property
    def labels(self) -> list[str]:
        """The rows of the summary in which the event counts."""
        if self.kind is Kind.GTIDS:
            return [self.kind.value]
        mode = "with GTIDs" if self.before.has_gtids else "without GTIDs"
        return [f"{self.kind}, {each} {mode}" for each in self.details] or [f"{self.kind} {mode}"]

    def __str__(self) -> str:
        details = self.details
        details += [f"leader killed {self.kill}"] if self.kill else []
        details += ["at a new file"] if self.begins_file else []
        details += [f"{' and '.join(sorted(self.absent))} absent"] if self.absent else []
        details += [f"{' and '.join(sorted(self.restarted))} restarted"] if self.restarted else []
        details += ["offsets tried"] if self.tries_offsets else []
        return self.kind + (f" ({', '.join(details)})" if details else "")


@dataclass(frozen=True, slots=True)
class Life:
    """What a seed draws."""

    events: tuple[Event, ...]
    starts_now: bool = False
    """Whether the relay leaves out what the primary has logged before."""
    by_gtid: frozenset[str] = frozenset()
    """Which of the readers with a list of tables keep a GTID set, if there are GTIDs at their snapshot."""

    def __str__(self) -> str:
        words = [str(self.events[0].before), *(["relay from now"] if self.starts_now else [])]
        words += [f"{name} by GTID" for name in sorted(self.by_gtid) if self.events[-1].after.has_gtids]
        return f"{', '.join(words)}: {'; '.join(map(str, self.events))}"


def _switch(version: str, *traits: Trait, restarted: Sequence[str] = ()) -> Event:
    return Event(Kind.SWITCH, frozenset(traits), Settings(version), restarted=frozenset(restarted))


_FEATURED: tuple[Event | tuple[Event, Event], ...] = (
    _switch(MYSQL_80, Trait.UPGRADE, Trait.NEW_ADDRESS, Trait.MAINTENANCE, Trait.LAST_HEARTBEAT),
    Event(Kind.PURGE),
    Event(Kind.RESTORE),
    (Event(Kind.GTIDS, restarted=frozenset({DEBEZIUM})), _switch(MYSQL_57, Trait.UPGRADE)),
    (_switch(MYSQL_80, Trait.EARLY_GTIDS, Trait.COLUMN), _switch(MYSQL_80, Trait.PURGED_HEARTBEATS)),
    Event(Kind.LOST_END),
    _switch(
        MYSQL_84,
        *(Trait.COLUMN, Trait.BACKFILL, Trait.METADATA, Trait.TRUNCATE, Trait.SWAP),
        *(Trait.CASCADE, Trait.COUNTED, Trait.DEFAULTS, Trait.EARLY_ROW),
    ),
    Event(Kind.REBOOT),
    (
        _switch(MYSQL_80, Trait.BEHIND, Trait.CHECKSUM, Trait.PURGED_HEARTBEATS),
        _switch(MYSQL_80, Trait.BEHIND, Trait.CHECKSUM),
    ),
    Event(Kind.RESTORE_ELSEWHERE),
    _switch(
        MYSQL_84,
        *(Trait.HEARTBEATS, Trait.LAST_HEARTBEAT, Trait.MAINTENANCE, Trait.LAST_MAINTENANCE),
        restarted=[DEBEZIUM],
    ),
    Event(Kind.CRASH),
    _switch(MYSQL_80, Trait.PURGED_OVERLAP),
    (
        _switch(MYSQL_57, Trait.UPGRADE, Trait.HEARTBEATS, Trait.COLUMN, Trait.BEHIND),
        _switch(MYSQL_57, Trait.UPGRADE, Trait.HEARTBEATS, Trait.COLUMN),
    ),
    _switch(MYSQL_80, Trait.UPGRADE, Trait.HEARTBEATS, Trait.COLUMN, Trait.BEHIND),
    _switch(MYSQL_80, Trait.FUNCTION),
    _switch(MYSQL_80, Trait.WIDE_KEYS, Trait.INDEX),
    Event(Kind.COPY, before=Settings(MYSQL_80)),
    (
        _switch(MYSQL_80, Trait.LATE_GTIDS, Trait.BEHIND),
        _switch(MYSQL_84, Trait.WIDE_KEYS, Trait.UNLOGGED, Trait.IDLE),
    ),
    _switch(MYSQL_80, Trait.LIKE, Trait.BOTH_ADD),
    _switch(MYSQL_80, Trait.NO_LOG, Trait.BACK_TO_BLUE),
    _switch(MYSQL_84, Trait.OWN_TABLE),
    (
        _switch(MYSQL_80, Trait.UPGRADE, Trait.ASSIGNED_GTIDS, Trait.HEARTBEATS, Trait.BEHIND),
        _switch(MYSQL_57, Trait.HEARTBEATS, Trait.LAST_HEARTBEAT),
    ),
    (
        _switch(MYSQL_80, Trait.UPGRADE, Trait.WIDE_KEYS, Trait.METADATA, Trait.UNLOGGED, Trait.IDLE),
        _switch(MYSQL_80, Trait.UPGRADE, Trait.WIDE_KEYS, Trait.METADATA),
    ),
    _switch(MYSQL_57, Trait.UPGRADE, Trait.MAINTENANCE, Trait.LAST_MAINTENANCE, Trait.LAST_HEARTBEAT),
    (_switch(MYSQL_84, Trait.EARLY_GTIDS), _switch(MYSQL_84)),
    _switch(MYSQL_80, Trait.FAILBACK),
    (
        _switch(MYSQL_57, Trait.UPGRADE, Trait.LATE_GTIDS, Trait.BEHIND),
        _switch(MYSQL_80, Trait.BACK_TO_BLUE, Trait.LAST_HEARTBEAT),
    ),
    Event(Kind.COPY, frozenset({Trait.BEHIND})),
    (
        _switch(MYSQL_84, Trait.ASSIGNED_GTIDS, Trait.PURGED_HEARTBEATS, restarted=[DEBEZIUM]),
        _switch(MYSQL_80, Trait.WIDE_KEYS, Trait.UNLOGGED, Trait.NEW_ADDRESS),
    ),
)
"""Seeds take these in turn, each once without and once with GTIDs. A pair has one event for each of the two modes."""

SEEDS_FOR_ALL = 2 * len(_FEATURED)
"""So many consecutive seeds have every label."""


def draw(seed: int, *, events_max: int = 3) -> Life:
    """Draw a life: the seed's featured event, and one or two others around it."""
    dice = random.Random(seed)
    featured = _FEATURED[seed // 2 % len(_FEATURED)]
    featured = featured if isinstance(featured, Event) else featured[seed % 2]
    settings = Settings(
        featured.before.version or dice.choices(VERSIONS, [1, 2, 2])[0],
        "ON" if seed % 2 else dice.choice(["OFF", "OFF_PERMISSIVE"]),
        has_checksums=dice.random() < 0.8,
        has_full_metadata=dice.random() < 0.7,
    )
    starts_now, by_gtid = dice.random() < 0.4, _draw_some(dice, (ONLY_TABLES, FILTERED), 0.5)
    count = min(dice.choice([2, 2, 2, 2, 3]), events_max)
    # The server of a failback has been waiting since the life began.
    turn = 0 if Trait.FAILBACK in featured.traits else dice.randrange(count)
    events: list[Event] = []
    for number in range(count):
        barred = _list_barred(settings, [featured, *events], is_early=number < turn)
        event = featured if number == turn else _draw_event(dice, barred)
        events.append(_draw_circumstances(dice, replace(event, before=settings)))
        settings = events[-1].after
    return Life(tuple(events), starts_now, by_gtid)


def list_labels() -> list[str]:
    """Return the labels of all featured events."""
    return sorted({label for seed in range(SEEDS_FOR_ALL) for label in draw(seed, events_max=1).events[0].labels})


def _list_barred(settings: Settings, others: Sequence[Event], *, is_early: bool) -> set[Kind | Trait]:
    """Return what a drawn event cannot be or have. An early one leaves the featured event its version and its mode."""
    is_barred: dict[Kind | Trait, bool] = {
        Kind.GTIDS: is_early or settings.has_gtids,
        Trait.UPGRADE: is_early or settings.version == VERSIONS[-1],
        Trait.COLUMN: any(Trait.COLUMN in each.traits for each in others),
        Trait.WIDE_KEYS: any(Trait.WIDE_KEYS in each.traits for each in others),
        Trait.LATE_GTIDS: is_early or settings.has_gtids,
        Trait.ASSIGNED_GTIDS: is_early or settings.has_gtids or settings.version == MYSQL_57,
        Trait.METADATA: settings.version == MYSQL_57,
    }
    return {each for each, is_so in is_barred.items() if is_so}


def _draw_event(dice: random.Random, barred: set[Kind | Trait]) -> Event:
    kind = dice.choice([each for each in (*Kind, Kind.SWITCH, Kind.SWITCH) if each not in barred])
    if kind is not Kind.SWITCH:
        return Event(kind)
    common = [trait for trait in Trait if trait not in _ONLY_FEATURED]
    traits = {trait for trait in common if dice.random() < (0.1 if trait in _RARE else 0.25) and trait not in barred}
    traits |= {Trait.BEHIND} if Trait.LATE_GTIDS in traits else set()
    for trait, excluded in _EXCLUDES.items():
        traits -= excluded if trait in traits else set()
    return Event(kind, frozenset(traits))


def _draw_circumstances(dice: random.Random, event: Event) -> Event:
    """Draw what the leader and the readers do. Debezium is rarely stopped, because its start takes long."""
    quick = [name for name in READERS if name != DEBEZIUM]
    absent = _draw_some(dice, quick, 0.25) | _draw_some(dice, [DEBEZIUM], 0.1)
    # Debezium must have stored its offset at the relay's end before it reads the schema anew.
    absent -= {DEBEZIUM} if event.hides_statements else set()
    restarted = _draw_some(dice, quick, 0.2) | event.restarted
    return replace(
        event,
        kill=dice.choice([None, *Kill]),
        # GTIDs are switched on at a replica first, and after a gap every reader begins anew anyway.
        absent=absent - {REPLICA} if event.brings_gtids else absent,
        restarted=frozenset() if event.is_lossy else restarted,
        begins_file=dice.random() < 0.4,
        tries_offsets=dice.random() < 0.6,
        shift=dice.randrange(1, len(tables.ALL)),
    )


def _draw_some(dice: random.Random, names: Sequence[str], chance: float) -> frozenset[str]:
    return frozenset(name for name in names if dice.random() < chance)
