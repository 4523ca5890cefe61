"""Defines the fields of the relay's replicated state (binlog files, GTID sets, source, users), with queries on these
fields and their invariants.

No Raft log command is applied here. `relay_state.py` lists which module applies which command.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from google.protobuf.message import Message

from kingbus.base.pb.command_pb2 import (
    AuditLine,
    ClusterKey,
    FileNote,
    GtidRun,
    JoinToken,
    JournalLine,
    LastTransaction,
    MemberAttributes,
    PeerTls,
    ReaderStop,
    ReceiverSession,
    ServerCertificate,
    ServerConfig,
    SiteRevision,
    SourceChoice,
    SourceConfig,
    SourcePlace,
    User,
)
from kingbus.base.pb.record_pb2 import FileRow, OpenTransaction, RemovedChannels
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, ReplicaGtids, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL, MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.binlog.mariadb_order import mariadb_position_at_end, rewind_before_lost_gtids
from kingbus.mysql.binlog.resume import ResumePoint
from kingbus.mysql.servers.copies import Copy
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.choice import decode_optional_gtid_set
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX, COMMAND_FORMAT_VERSION_MIN
from kingbus.relay.state.divergence import DivergedSources
from kingbus.relay.state.packed_sets import CompressedGtidSets
from kingbus.relay.state.rising_names import MonotonicFileNames
from kingbus.relay.state.start_lists import ConfigUndoLog
from kingbus.relay.state.used_names import SourceFileCreationTimes, UsedBinlogNames

FIRST_EVENT_POSITION: Final = 4  # A binlog file's first event follows its magic number.
STATE_SAVE_THROTTLE_ITEMS: Final = 256
"""A threshold for the number of file names, users and GTID intervals in the replicated state. Below it, the state is
saved to disk for every new binlog file and every change of users. Above it, the state is saved proportionally less
often, because each save writes all those items.
"""
UNCOMPACTED_FILE_NAMES_MAX: Final = 1000
"""The number of binlog file names up to which the saved state lists each name. Beyond this number, names are saved as
ranges (binlog.000001 to binlog.001500).
"""


class RelayStateData:
    """The replicated state of one replication channel: its binlog files, GTID sets, source and configuration. `index`
    is the last Raft log entry that was applied.
    """

    def __init__(self, *, channel: int = 0) -> None:
        self.channel = channel
        self.index = 0
        self.executed = GtidSet()
        self.fallen = ""
        """The last GTID of each MariaDB replication domain whose sequence numbers have gone backwards. The highest
        number in `executed` is not the current position of such a domain; see `mariadb_order`.
        """
        self.purged = GtidSet()
        self.files: list[FileRow] = []
        """The metadata of the stored binlog files, oldest first. To save memory, the GTID sets of all but the first and
        last file may be moved out and compressed; read them with `previous_gtids`.
        """
        self.visible = VisibleEnd()
        self.session = 0
        self.next_sequence = 0
        self.epoch = 0
        self.source: ReceiverSession | None = None
        self.source_config: SourceConfig | None = None
        self.choice: SourceChoice | None = None
        """The cluster's record of which database server is the replication source. The object is never modified: each
        change installs a new object.
        """
        self.restored_given_up = GtidSet()
        """The GTIDs of transactions that the source had lost, with an operator's acceptance, before this cluster was
        restored from a binlog archive.

        Such GTIDs are normally part of `choice`, but an archive does not contain that record.
        """
        self.source_uuids: list[str] = []
        self.servers: dict[int, ServerConfig] = {}
        self.members: dict[int, MemberAttributes] = {}
        self.users: Mapping[str, User] = {}
        """The kingbus user accounts, keyed by `get_user_account_key`. The mapping is never modified: each change
        installs a new mapping.
        """
        self.had_first_admin = False
        """Whether `auth.first-admin` has been used, and so has no more effect."""
        self.drawn_identity = 0
        """The random number from which the cluster derives the MySQL server ids and UUIDs that it presents, or 0 to
        derive them from the cluster id. Set only in the state of the default replication channel.
        """
        self.cluster_key: ClusterKey | None = None
        self.server_certificate: ServerCertificate | None = None
        self.site_revision: SiteRevision | None = None
        self.file_notes: Mapping[str, FileNote] = {}
        """What the members' files last said, by subject. The mapping is replaced on each change, never modified."""
        self.peer_tls: PeerTls | None = None
        self.backups: Mapping[str, RegisteredBackup] = {}
        """The database backups that operators have registered, by name. Set only in the state of the default
        replication channel. The mapping is replaced on each change, never modified.
        """
        self.join_tokens: Mapping[str, JoinToken] = {}
        """The tokens that let new nodes join the cluster, by token id. Set only in the state of the default replication
        channel. The mapping is replaced on each change, never modified.
        """
        self.audit: Sequence[AuditLine] = ()
        """The newest lines of the audit log. Only the default replication channel's state has these lines. They are
        left out of the hash with which nodes compare their states, because a node that joined later may have fewer
        lines for a while.
        """
        self.journal: Sequence[JournalLine] = ()
        """The newest lines of the cluster's history of notable events. Set only in the state of the default replication
        channel, and left out of the hash with which nodes compare their states.
        """
        self.channels: Mapping[str, int] = {}
        """Maps the name of each replication channel to its number, in order of creation. Set only in the state of the
        default channel. The mapping is replaced on each change, never modified.
        """
        self.removed_channels: RemovedChannels | None = None
        """The names of removed replication channels and the highest channel number ever used, or None if no channel was
        ever removed. Only the default channel's state has this record.
        """
        self.last_transaction: LastTransaction | None = None
        self.last_event_time = 0
        self.accepted_gap = GtidSet()
        """The GTIDs of transactions that the relay never received, and whose loss an operator has accepted. These GTIDs
        count as executed. The next binlog file begins after the gap, and is treated like the first file of a new
        source.
        """
        self.waived_gtids = GtidSet()
        """The transactions that the relay never received, and that no reader needs; see `gaps.py`."""
        self.gap_keeps_files = False
        """Whether the older binlog files are kept after an operator has accepted that the relay will never receive
        certain transactions (`accepted_gap`); see `gaps.py`.
        """
        self.differing = DivergedSources()
        """The source servers whose transactions conflict with those that the relay has stored. The relay does not
        replicate from these servers until an operator resolves the conflict.
        """
        self.last_gtid_run: GtidRun | None = None
        self.open_transaction: OpenTransaction | None = None
        self.mark: StateRecord | None = None
        self.ends_in_event = False
        self.first_file = 0
        self.packed_sets = CompressedGtidSets()
        self.list_changes = ConfigUndoLog()
        self.names_used = UsedBinlogNames()
        self.packs_names = False
        """Whether the names of past binlog files are saved to disk as ranges (binlog.000001 to binlog.000900) instead
        of one by one.
        """
        # Maps the name under which replicas see each stored binlog file to the file's sequence number in the relay.
        self.ordinals: dict[str, int] = {}
        self._rising_names = MonotonicFileNames(self.names_used)

    @property
    def is_empty(self) -> bool:
        """Whether the relay has never received a binlog file. Its executed GTID set may still be non-empty, if
        replication is to start from a given set.
        """
        return not self.names_used.count

    @property
    def has_final_server_ids(self) -> bool:
        """Whether the server ids and UUIDs that kingbus presents to MySQL servers can no longer change. Use this only
        on the default replication channel's state.

        The ids are final once the cluster has drawn its random identity. Without a random identity they are final once
        there is a cluster key, which every stored source needs, or a binlog file, as after a restore.
        """
        return bool(self.drawn_identity) or self.cluster_key is not None or not self.is_empty

    @property
    def flavor(self) -> str:
        """The server flavor that wrote the relayed binlog, `mysql` or `mariadb`, or "" until the first binlog file has
        arrived.
        """
        if self.is_empty:
            return ""
        return (self.source.flavor if self.source is not None else "") or MYSQL

    @property
    def accepted_lost_gtids(self) -> GtidSet:
        """The executed GTIDs that neither a reader nor a source needs to have.

        An operator has accepted that the source lost these transactions, or they are waived. After a copy, a reader
        may need some nevertheless; see `select_needless_gtids`.
        """
        given_up = GtidSet() if self.choice is None else decode_optional_gtid_set(self.choice.given_up)
        given_up.update(self.restored_given_up)
        given_up.update(self.waived_gtids)
        given_up.update(self.gtids_skipped_by_recovery)
        return given_up

    @property
    def copies(self) -> Sequence[Copy]:
        """The copies that were left out, the oldest first. A copy is recorded just before it is waived."""
        if self.choice is None or not self.choice.copies:
            return ()
        mistakes = self.gtids_skipped_by_recovery
        found = (
            Copy(decode_optional_gtid_set(each.own), decode_optional_gtid_set(each.originals).subtract(mistakes))
            for each in self.choice.copies
        )
        return [each for each in found if self.waived_gtids.contains(each.own)]

    @property
    def reader_stops(self) -> Sequence[ReaderStop]:
        return () if self.choice is None else self.choice.reader_stops

    @property
    def harmless_given_up_gtids(self) -> GtidSet:
        """The part of `accepted_lost_gtids` that changes no data, so that any server may have it or lack it."""
        return GtidSet() if self.choice is None else decode_optional_gtid_set(self.choice.harmless)

    @property
    def gtids_skipped_by_recovery(self) -> GtidSet:
        """The GTIDs of the transactions that were deliberately left out when the source was restored by a point-in-time
        recovery. The source lists them as executed without having their changes. They are a subset of
        `accepted_lost_gtids`.
        """
        return GtidSet() if self.choice is None else decode_optional_gtid_set(self.choice.left_out)

    @property
    def gtids_possibly_skipped_in_restore(self) -> GtidSet:
        """The GTIDs of the transactions that may have been deliberately left out when the source was restored by a
        point-in-time recovery.

        If this cluster was restored from a binlog archive, the set includes all transactions that the archive lists as
        lost by the source, because the archive does not say why they were lost.
        """
        return self.gtids_skipped_by_recovery.union(self.restored_given_up)

    @property
    def mariadb_position(self) -> MariadbGtidPosition:
        """The relay's MariaDB GTID position: for each replication domain, the GTID of the last complete transaction in
        binlog order.
        """
        return mariadb_position_at_end(self.executed, self.fallen)

    @property
    def mariadb_gtids_before_last_file(self) -> GtidSet:
        """The GTIDs that a MariaDB source had executed when the newest stored binlog file began, including transactions
        from before the relay started replicating. Empty for a MySQL source.
        """
        return decode_optional_gtid_set(self.files[-1].start.previous_gtids if self.flavor == MARIADB else b"")

    @property
    def mariadb_resume_position(self) -> MariadbGtidPosition:
        """The GTID position that the relay sends when it reconnects to a MariaDB source. If an operator has accepted
        that the source lost transactions which the relay has, the position lies before those transactions.

        Nor does it name an accepted errant transaction in a gap, which the source has logged before the relay's last.
        """
        passed = self.accepted_lost_gtids.subtract(self.gtids_skipped_by_recovery)
        if self.flavor == MARIADB and self.choice is not None and self.choice.accepted:
            accepted = GtidSet.decode(self.choice.accepted)
            gaps = [GtidSet.decode(row.missing_before) for row in self.files if row.missing_before]
            for gap in (*gaps, self.accepted_gap):
                passed = passed.union(gap.intersect(accepted))
        return rewind_before_lost_gtids(self.mariadb_position, self.executed, passed)

    @property
    def highest_channel_number(self) -> int:
        """The highest number that was ever assigned to a replication channel, including removed channels."""
        removed = self.removed_channels
        return len(self.channels) if removed is None else removed.last_number

    def is_channel_removed(self, channel: int) -> bool:
        """Return whether the replication channel with this number once existed and has been removed."""
        return 0 < channel <= self.highest_channel_number and channel not in self.channels.values()

    @property
    def is_newest_file_of_current_source(self) -> bool:
        """Whether the newest stored binlog file belongs to the source's current series of files (epoch), and not to a
        series from before a change of source.
        """
        return bool(self.files) and self.files[-1].epoch == self.epoch

    @property
    def place(self) -> SourcePlace:
        """Where the relay last went on without GTIDs at a new server or after a gap. Its epoch is 0 if it never has."""
        return SourcePlace() if self.choice is None else self.choice.place

    @property
    def may_source_repeat_gtids(self) -> bool:
        """Whether the relay pulls by position after a gap, where a restored source uses GTIDs again."""
        by_position = self.source is not None and self.source.mode == "position"
        return by_position and self.place.is_gap and self.place.epoch == self.epoch

    @property
    def in_transaction(self) -> bool:
        """Whether the relay has received the beginning of a transaction, but not yet its end."""
        return self.open_transaction is not None

    @property
    def next_batch_position(self) -> int:
        """The position in the current binlog file at which the next batch of events from the source must begin."""
        opened = self.open_transaction
        return self.visible.position if opened is None else opened.end_position

    @property
    def pending_partial_purge_index(self) -> int:
        """The last Raft log entry that a prepared partial purge would drop, or 0 if no such purge is prepared. A
        partial purge removes the beginning of the binlog file that is still being received.
        """
        return 0 if self.mark is None else self.mark.index

    @property
    def last_complete_gtid(self) -> str:
        """The GTID of the last completely received transaction, or "" if there is no such transaction or the
        transaction is anonymous.
        """
        run = self.last_gtid_run
        return "" if run is None else format_gtid(run.uuid, run.tag, run.last)

    def file(self, ordinal: int) -> FileRow | None:
        """Return the metadata of the binlog file with this sequence number (the relay counts its files from 1), or None
        if the file is not stored.
        """
        place = ordinal - self.first_file
        return self.files[place] if 0 <= place < len(self.files) else None

    def previous_gtids(self, row: FileRow) -> bytes:
        """Return the encoded set of GTIDs that had been executed when the binlog file described by `row` began.

        The result may be empty if the file has been purged since the caller looked up `row`.
        """
        return self.packed_sets.previous_gtids(self._get_up_to_date_file_row(row))

    def get_file_row_with_gtid_sets(self, row: FileRow) -> FileRow:
        """Return a binlog file's metadata including its GTID sets, which may have been compressed to save memory. The
        sets may be empty if the file has been purged since `row` was looked up.
        """
        return self.packed_sets.restore_row_gtid_sets(self._get_up_to_date_file_row(row))

    def _get_up_to_date_file_row(self, row: FileRow) -> FileRow:
        """Return up-to-date metadata for the binlog file described by `row`. If the GTID sets of `row` were moved out
        to save memory, the file is looked up again, because a newer metadata object may contain the sets.
        """
        return row if row.previous_gtids else self.file(row.ordinal) or row

    @property
    def monotonic_file_names(self) -> MonotonicFileNames:
        if self._rising_names.used is not self.names_used:
            self._rising_names = MonotonicFileNames(self.names_used)
        return self._rising_names

    def find_file_by_name(self, served_name: str) -> FileRow | None:
        """Return the metadata of the stored binlog file that clients know as `served_name`, or None if there is no such
        file.

        Both the name shown to replicas and the renumbered name shown to change data capture clients
        (`monotonic_file_names`) are accepted.
        """
        return self.file(self.ordinals.get(served_name) or self.monotonic_file_names.ordinal(served_name))

    def get_next_served_file_name(self, file: FileRow, name: str) -> str:
        """Return the file name to put into the ROTATE event at the end of the binlog file `file`.
        `name` is the source's name for the next file; the result may add a prefix to keep names unique.

        The result never changes, even if the next file never arrives, because a ROTATE event of another length would
        shift binlog positions for a client that reads the file again.
        """
        following = self.file(file.ordinal + 1)
        if following is not None and (following.epoch, following.name) == (file.epoch, name):
            return following.served_name
        return self.choose_unique_file_name(file.epoch, name, after=file.ordinal)

    def choose_unique_file_name(self, epoch: int, name: str, *, after: int, prefixed: bool = False) -> str:
        """Choose the unique name under which replicas will see the source's binlog file `name`.
        `after` is the sequence number of the preceding file.

        If an earlier file already had that name, or if `prefixed` is set, the name gets a prefix made from `epoch`,
        which counts changes of source: for example `e2-binlog.000001`.

        Once the relay has gone on at a `place`, all later names get that prefix. A reader may have been promised the
        plain name of a file that never came, and without GTIDs nothing would show it that this is another file.
        """
        prefixed = prefixed or (self.choice is not None and 0 < self.choice.place.first_epoch <= epoch)
        served, number = (f"e{epoch}-{name}", 2) if prefixed else (name, 1)
        while 0 < self.names_used.ordinal(served) <= after:
            served = f"e{epoch}-{name}" if number == 1 else f"e{epoch}-{number}-{name}"
            number += 1
        return served

    def find_start_file_for_gtids(self, gtids: ReplicaGtids) -> FileRow | None:
        """Find the binlog file at which to start streaming to a replica that has executed `gtids`: the newest file
        whose Previous_gtids are all in `gtids`.

        Returns None if the replica lacks transactions from before the oldest stored file, or if there is no file. The
        search is binary, because Previous_gtids only grow from file to file.
        """
        low, high = 0, len(self.files)
        while low < high:
            middle = (low + high) // 2
            if gtids.contains(GtidSet.decode(self.previous_gtids(self.files[middle]))):
                low = middle + 1
            else:
                high = middle
        return self.files[low - 1] if low else None

    def highest_common_format_version(self, members: Iterable[int]) -> int:
        """Return the highest format version of Raft log commands that all of these cluster members say they support.

        A member that has not announced its version has only just started, and is ignored. If that member is too old, it
        stops with an error at the first command that it does not know. A version below `COMMAND_FORMAT_VERSION_MIN`
        counts as that minimum: such a member is refused at the handshake, so it takes part again only once upgraded.
        """
        versions = [self.members[each].command_version for each in members if each in self.members]
        lowest = min((each for each in versions if each), default=COMMAND_FORMAT_VERSION_MAX)
        return max(lowest, COMMAND_FORMAT_VERSION_MIN)

    def get_replication_resume_position(self) -> ResumePoint:
        """Return the binlog position or GTID set from which the relay must resume after reconnecting to the source.
        Call this after the Raft log entry that announces the new connection has been applied on this node.

        File and position are preferred, so that no event in the file is missed. GTIDs are used if the source's file may
        contain transactions that the relay already has, because resuming by position would deliver those again.
        """
        row = self.files[-1] if self.files and self.files[-1].epoch == self.epoch else None
        gtid_mode = self.source_config is None or self.source_config.mode != "position"
        by_position = row is not None and not (gtid_mode and may_repeat_received_transactions(row))
        last = self.last_transaction if by_position else None
        if last is not None and row is not None and row.gaps and row.gaps[-1].start >= last.end_position:
            # Reading it again would bring the skipped part too.
            last = None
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
            file_start=None if row is None else copy_protobuf_message(row.start),
            last_transaction=None if last is None else copy_protobuf_message(last),
            dump_position=position if last is None else last.start_position,
            gtid_mode=gtid_mode,
            source_may_skip_transactions=not by_position,
            mariadb_position=self.mariadb_resume_position,
            follows_place=not gtid_mode and bool(self.place.epoch),
            may_repeat_gtids=self.may_source_repeat_gtids,
            creation_time_by_stored_file=SourceFileCreationTimes(self.names_used, self.epoch, created),
        )

    @property
    def should_compact_file_names(self) -> bool:
        """Whether the relay has had so many binlog files that its saved state should switch from listing each file name
        to listing ranges of consecutive names.
        """
        return not self.packs_names and self.names_used.count > UNCOMPACTED_FILE_NAMES_MAX

    @property
    def is_checkpoint_due(self) -> bool:
        names = len(self.names_used.runs) if self.packs_names else self.names_used.count
        listed = names + len(self.users) + self.executed.interval_count
        return self.index % (1 + listed // STATE_SAVE_THROTTLE_ITEMS) == 0

    def skip_log_entry(self, index: int) -> None:
        """Mark the Raft log entry `index` as applied without changing anything else. This is for entries that carry no
        kingbus command, such as Raft membership changes.
        """
        self.index = max(self.index, index)

    def drop_file_lookup_entries(self, files: Iterable[FileRow]) -> None:
        for row in files:
            self.packed_sets.drop_gtid_sets_of_file(row.ordinal)
            self.ordinals.pop(row.served_name, None)

    def check(self) -> None:
        """Assert that the binlog files, the visible end, and any incomplete transaction agree with each other. These
        invariants hold between any two Raft log commands.
        """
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


def copy_protobuf_message[M: Message](message: M) -> M:
    """Return a deep copy of a protobuf message, so that a caller's later changes cannot alter the stored state."""
    copied = type(message)()
    copied.CopyFrom(message)
    return copied


def may_repeat_received_transactions(row: FileRow) -> bool:
    """Return whether the source's binlog file described by `row` may contain transactions that the relay had already
    received earlier, for example from a previous source.
    """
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
    if ends := mariadb_position_at_end(held, row.fallen).last:
        return not all(
            before.contains_gtid(make_domain_server_key(domain, server), "", number)
            for domain, (server, number) in ends.items()
        )
    return not before.contains(held)
