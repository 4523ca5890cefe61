"""The fields of the relay state, queries on them, and the invariants.

Nothing is decided here: `relay_state.py` says which module applies which command.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeVar

from google.protobuf.message import Message

from kingbus.binlog.gtid import GtidSet, GtidsHad, MalformedGtidSetError, format_gtid
from kingbus.binlog.mariadb_gtid import MARIADB, MYSQL, Position, key_of
from kingbus.binlog.mariadb_order import position_of, without
from kingbus.binlog.resume import ResumePoint
from kingbus.pb.command_pb2 import (
    AuditLine,
    ClusterKey,
    GtidRun,
    JoinToken,
    JournalLine,
    LastTransaction,
    MemberAttributes,
    PeerTls,
    ReceiverSession,
    ServerCertificate,
    ServerConfig,
    SourceChoice,
    SourceConfig,
    User,
)
from kingbus.pb.record_pb2 import FileRow, OpenTransaction, RemovedChannels
from kingbus.pb.record_pb2 import RelayState as StateRecord
from kingbus.state.backups import Backup
from kingbus.state.changes import VisibleEnd
from kingbus.state.choice import decoded
from kingbus.state.command import COMMAND_VERSION, FALLING_VERSION
from kingbus.state.divergence import DifferingSources
from kingbus.state.packed_sets import PackedSets
from kingbus.state.rising_names import RisingNames
from kingbus.state.start_lists import ListChanges
from kingbus.state.used_names import EpochFiles, UsedNames

FIRST_POSITION: Final = 4  # after the magic number of a binlog file
LISTED_FREE: Final = 256
"""Up to this total of file names, users and GTID intervals, a checkpoint is written for each new
file and each change of users. With more, checkpoints are written less often in proportion, because
each contains all of them."""
PLAIN_NAMES_MAX: Final = 1000
"""Up to this many files, the state lists each name, which older versions can read. Beyond that it
lists runs of names, as soon as every member understands them."""


class RelayContents:
    """The fields of the relay state. `index` is the last log entry that was applied."""

    def __init__(self, *, channel: int = 0) -> None:
        self.channel = channel
        self.index = 0
        self.executed = GtidSet()
        self.fallen = ""
        """What `executed` does not show of a MariaDB log's position; see `mariadb_order`."""
        self.purged = GtidSet()
        self.files: list[FileRow] = []
        """Rows between the first and the open file may lack their GTID sets: see `previous_gtids`.
        """
        self.visible = VisibleEnd()
        self.session = 0
        self.next_sequence = 0
        self.epoch = 0
        self.source: ReceiverSession | None = None
        self.source_config: SourceConfig | None = None
        self.choice: SourceChoice | None = None
        """Who the source is; replaced by another object at each change."""
        self.restored_given_up = GtidSet()
        """Given up before the log was restored from an archive, which has no choice."""
        self.source_uuids: list[str] = []
        self.servers: dict[int, ServerConfig] = {}
        self.members: dict[int, MemberAttributes] = {}
        self.users: Mapping[str, User] = {}
        """By name; replaced by another object at each change."""
        self.drawn_identity = 0
        """What server ids and uuids are derived from; 0: the cluster id. Only for channel 0."""
        self.cluster_key: ClusterKey | None = None
        self.server_certificate: ServerCertificate | None = None
        self.peer_tls: PeerTls | None = None
        self.backups: Mapping[str, Backup] = {}
        """By name; replaced by another object at each change. Only in the state of channel 0."""
        self.join_tokens: Mapping[str, JoinToken] = {}
        """By id; replaced by another object at each change. Only in the state of channel 0."""
        self.audit: Sequence[AuditLine] = ()
        """The newest audit lines; only in the state of channel 0. Not part of the state's hash,
        because a node whose log begins later may have fewer of them for a while."""
        self.journal: Sequence[JournalLine] = ()
        """The newest journal lines, with the same limits as `audit`."""
        self.channels: Mapping[str, int] = {}
        """Numbers of the named channels by name, in order; replaced by another object at each
        change. Only in the state of channel 0."""
        self.removed_channels: RemovedChannels | None = None
        """None if there never was a removal; only in the state of channel 0."""
        self.last_transaction: LastTransaction | None = None
        self.last_event_time = 0
        self.accepted_gap = GtidSet()
        """Counts as executed but is not stored; the next file follows it, in a new epoch."""
        self.gap_keeps_files = False
        """Whether the files before `accepted_gap` stay; see `gaps.py`."""
        self.differing = DifferingSources()
        """Sources from which nothing is pulled."""
        self.last_gtid_run: GtidRun | None = None
        self.open_transaction: OpenTransaction | None = None
        self.mark: StateRecord | None = None
        self.ends_in_event = False
        self.first_file = 0
        self.packed_sets = PackedSets()
        self.list_changes = ListChanges()
        self.names_used = UsedNames()
        self.packs_names = False
        """Whether records of the state list `names_used` as runs, instead of name by name."""
        self.ordinals: dict[str, int] = {}  # of the files that are held, by served name
        self._rising_names = RisingNames(self.names_used)

    # -- questions --------------------------------------------------------------------------

    @property
    def is_empty(self) -> bool:
        """Whether there has never been a file. There may still be a start set."""
        return not self.names_used.count

    @property
    def has_identity(self) -> bool:
        """Whether server ids and uuids are final; only for channel 0.

        Without a drawn number they are once there is a key, without which no source is stored, or
        a file, as in a restored log.
        """
        return bool(self.drawn_identity) or self.cluster_key is not None or not self.is_empty

    @property
    def flavor(self) -> str:
        """`mysql` or `mariadb`, from the first source of the log; "" until there is a file."""
        if self.is_empty:
            return ""
        return (self.source.flavor if self.source is not None else "") or MYSQL

    @property
    def given_up(self) -> GtidSet:
        """Transactions that are held, but that the source lacks and an operator has given up."""
        given_up = GtidSet() if self.choice is None else decoded(self.choice.given_up)
        given_up.update(self.restored_given_up)
        given_up.update(self.left_out)
        return given_up

    @property
    def left_out(self) -> GtidSet:
        """The part of `given_up` that a restored source counts as executed, and has not applied."""
        return GtidSet() if self.choice is None else decoded(self.choice.left_out)

    @property
    def maybe_left_out(self) -> GtidSet:
        """`left_out`, and what may belong to it: an archive does not say why a set was given up."""
        return self.left_out.union(self.restored_given_up)

    @property
    def mariadb_position(self) -> Position:
        """The last visible GTID of each MariaDB domain, in the order of the log."""
        return position_of(self.executed, self.fallen)

    @property
    def before_start(self) -> GtidSet:
        """What MariaDB had before the newest file, also from before the relay began."""
        return decoded(self.files[-1].start.previous_gtids if self.flavor == MARIADB else b"")

    @property
    def position_to_ask(self) -> Position:
        """What a MariaDB source continues after: the position before what was given up."""
        return without(self.mariadb_position, self.executed, self.given_up.subtract(self.left_out))

    @property
    def last_channel(self) -> int:
        """The highest channel number ever used."""
        removed = self.removed_channels
        return len(self.channels) if removed is None else removed.last_number

    def is_removed(self, channel: int) -> bool:
        """Whether this number belonged to a channel that was removed."""
        return 0 < channel <= self.last_channel and channel not in self.channels.values()

    @property
    def holds_epoch(self) -> bool:
        """Whether the visible end is in a file of the current source."""
        return bool(self.files) and self.files[-1].epoch == self.epoch

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction after the visible end is still incomplete."""
        return self.open_transaction is not None

    @property
    def open_end(self) -> int:
        """The position at which the next batch of the open file begins."""
        opened = self.open_transaction
        return self.visible.position if opened is None else opened.end_position

    @property
    def mark_index(self) -> int:
        """The last entry that a cut at the mark would drop; 0 if there is no mark."""
        return 0 if self.mark is None else self.mark.index

    @property
    def last_gtid(self) -> str:
        """The last visible transaction; "" if there is none or it is anonymous."""
        run = self.last_gtid_run
        return "" if run is None else format_gtid(run.uuid, run.tag, run.last)

    def file(self, ordinal: int) -> FileRow | None:
        """The file with that ordinal, if it is still held."""
        place = ordinal - self.first_file
        return self.files[place] if 0 <= place < len(self.files) else None

    def previous_gtids(self, row: FileRow) -> bytes:
        """The encoded set of all that was executed when a file of `files` began.

        May be empty for a row that was taken from `files` before the file was purged.
        """
        return self.packed_sets.previous_gtids(self._as_held(row))

    def whole_row(self, row: FileRow) -> FileRow:
        """A row of `files` with its GTID sets, except where `previous_gtids` may be empty."""
        return self.packed_sets.whole(self._as_held(row))

    def _as_held(self, row: FileRow) -> FileRow:
        """The row as it is held now: its sets may have been restored since it was taken."""
        return row if row.previous_gtids else self.file(row.ordinal) or row

    @property
    def rising_names(self) -> RisingNames:
        if self._rising_names.used is not self.names_used:
            self._rising_names = RisingNames(self.names_used)
        return self._rising_names

    def file_named(self, served_name: str) -> FileRow | None:
        """The file with this served name, or else with this rising name."""
        return self.file(self.ordinals.get(served_name) or self.rising_names.ordinal(served_name))

    def served_name_after(self, file: FileRow, name: str) -> str:
        """The served name of the next file, for the ROTATE at the end of `file`.

        It never changes, even if the next file never arrives: a ROTATE with a longer name would
        move all later positions for anyone who reads the file again.
        """
        following = self.file(file.ordinal + 1)
        if following is not None and (following.epoch, following.name) == (file.epoch, name):
            return following.served_name
        return self.free_name(file.epoch, name, after=file.ordinal)

    def free_name(self, epoch: int, name: str, *, after: int, prefixed: bool = False) -> str:
        """The served name of the source's file in `epoch`, if it follows file number `after`.

        If it is to be `prefixed`, the source's own name counts as taken.
        """
        served, number = (f"e{epoch}-{name}", 2) if prefixed else (name, 1)
        while 0 < self.names_used.ordinal(served) <= after:
            served = f"e{epoch}-{name}" if number == 1 else f"e{epoch}-{number}-{name}"
            number += 1
        return served

    def file_before(self, gtids: GtidsHad) -> FileRow | None:
        """The newest file that began with nothing executed outside `gtids`.

        All transactions that are not in `gtids` lie in this file or later ones. None if even the
        oldest file began too late, or if there is no file. The executed set only grows from file to
        file, so this is a binary search.
        """
        low, high = 0, len(self.files)
        while low < high:
            middle = (low + high) // 2
            if gtids.contains(GtidSet.decode(self.previous_gtids(self.files[middle]))):
                low = middle + 1
            else:
                high = middle
        return self.files[low - 1] if low else None

    def lowest_version(self, members: Iterable[int]) -> int:
        """The highest Command.version that all of these members have announced.

        A member that has announced nothing has hardly run yet. If it is too old, it stops at the
        first unknown command, with an error.
        """
        versions = [self.members[each].command_version for each in members if each in self.members]
        return min((each for each in versions if each), default=COMMAND_VERSION)

    def resume_point(self) -> ResumePoint:
        """Where the valid session continues; ask after its entry has been applied here.

        By file and position where possible, so that nothing in the file is missed. Not possible in
        a file from which the source skips, or may still skip, transactions that are already held,
        because by position it would send them.
        """
        row = self.files[-1] if self.files and self.files[-1].epoch == self.epoch else None
        gtid_mode = self.source_config is None or self.source_config.mode != "position"
        by_position = row is not None and not (gtid_mode and may_repeat(row))
        last = self.last_transaction if by_position else None
        position = self.visible.position if row is not None else 0
        created = {each.name: each.start.created for each in self.files if each.epoch == self.epoch}
        return ResumePoint(
            channel=self.channel,
            epoch=self.epoch,
            session=self.session,
            by_position=by_position,
            file_name="" if row is None else row.name,
            position=position,
            executed=self.executed.copy(),
            file_created=0 if row is None else row.start.created,
            file_start=None if row is None else copy_of(row.start),
            last_transaction=None if last is None else copy_of(last),
            dump_position=position if last is None else last.start_position,
            gtid_mode=gtid_mode,
            may_repeat=not by_position,
            mariadb_position=self.position_to_ask,
            # With a choice in the log, a member that is too old can only be a removed one.
            may_fall=self.choice is not None
            or self.lowest_version(self.members) >= FALLING_VERSION,
            held_files=EpochFiles(self.names_used, self.epoch, created),
        )

    @property
    def should_pack_names(self) -> bool:
        """Whether records still list each file's name, although there are too many of them."""
        return not self.packs_names and self.names_used.count > PLAIN_NAMES_MAX

    @property
    def is_checkpoint_due(self) -> bool:
        names = len(self.names_used.runs) if self.packs_names else self.names_used.count
        listed = names + len(self.users) + self.executed.interval_count
        return self.index % (1 + listed // LISTED_FREE) == 0

    # -- invariants ------------------------------------------------------------------------

    def skip(self, index: int) -> None:
        """Advance the index over an entry without a command, such as a membership change."""
        self.index = max(self.index, index)

    def forget_files(self, files: Iterable[FileRow]) -> None:
        for row in files:
            self.packed_sets.forget(row.ordinal)
            self.ordinals.pop(row.served_name, None)

    def check(self) -> None:
        """The invariants that hold between any two commands."""
        assert self.visible.index <= self.index
        assert bool(self.files) == bool(self.visible.index)
        if self.files:
            assert self.visible.file == self.files[-1].ordinal
            assert self.visible.position == self.files[-1].end_position
            assert not self.files[-1].closed
            assert self.files[0].ordinal == self.first_file
        opened = self.open_transaction
        if opened is not None:
            assert self.session, "an open transaction belongs to a valid session"
            assert opened.position == self.visible.position
            assert self.files[-1].last_index > self.visible.index or opened.HasField("row")
        else:
            assert not self.ends_in_event
            assert not self.files or self.files[-1].last_index == self.visible.index
        if not self.session:
            assert self.next_sequence == 0


_M = TypeVar("_M", bound=Message)


def copy_of(message: _M) -> _M:
    """A copy: the state never shares messages with its callers."""
    copied = type(message)()
    copied.CopyFrom(message)
    return copied


def may_repeat(row: FileRow) -> bool:
    """Whether the source's file contains a transaction that was held before the file began."""
    if row.gaps:
        return True
    if row.cut_position:
        return row.repeats
    before = GtidSet()
    if row.start.previous_gtids:
        try:
            before = GtidSet.decode(row.start.previous_gtids)
        except MalformedGtidSetError:
            return True
    held = GtidSet.decode(row.previous_gtids)
    if ends := position_of(held, row.fallen).last:
        return not all(
            before.contains_gtid(key_of(domain, server), "", number)
            for domain, (server, number) in ends.items()
        )
    return not before.contains(held)
