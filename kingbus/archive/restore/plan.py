"""Decides which archived binlog files are restored into a new cluster.

This module checks that no file or transaction is missing between the files, and computes how many files fit on disk. It
also collects the names and source servers of the files that are not restored, because the new cluster must not reuse
those names. It must not depend on where the restored files are written.

It also plans the records with which a restore repeats the changes of server and the gaps of a relay without GTIDs. The
restored log gets a `SourcePlace` wherever the lost log had one, so its files get the same names and gaps. The last
place has its archived ranges, because the archive may end before the relay had pulled them all.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Self

from kingbus.archive.errors import ArchiveError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.backup_lists import (
    PLACEHOLDER_BACKUP_NAME,
    BackupList,
    find_backup_list_keys,
    read_newest_backup_list,
)
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.origin import expand_file_name_ranges, offset_binlog_name
from kingbus.base.inputs.units import format_size
from kingbus.base.pb.command_pb2 import FilteredReplica, ReceiverSession, SourcePlace, SourceRange
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import format_count_with_noun, quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol.versions import server_flavor_of
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, GTID_MODE
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.places import build_place
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import all_transactions_have_gtids, settings_for_next_connection

RAFT_LOG_SIZE_OVERHEAD_FACTOR: Final = 1.2
"""The maximum factor by which a binlog file grows when it is stored in the Raft log. Each event gets a packet header
and an offset, which adds 15 % for the smallest events.
"""

FileNamesWithEpochs = list[tuple[str, int]]
"""A list of (binlog file name as replicas see it, epoch) pairs, oldest first. The epoch identifies the series of files
from one source server.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedPlaces:
    """What an archive says about the places of the lost relay. All epochs are 0 if it had none."""

    first_epoch: int = 0
    last_epoch: int = 0
    newest: SourcePlace | None = None
    """The last record of a place that was archived with the restored history, and not after its end."""
    spent_epoch: int = 0
    """If the restored relay must find its place anew, the epoch after which it goes on. Otherwise 0."""

    @classmethod
    def find(cls, files: Sequence[ArchivedFile], last: FileRow) -> Self:
        """Read the places from all `files` of an archive, for a restore that ends with the file `last`."""
        places = [file.origin.place for file in files if file.origin.place is not None]
        if not places:
            return cls()
        first_epoch, last_epoch = places[-1].first_epoch, max(each.epoch for each in places)
        history = [file for file in files if file.row.ordinal <= last.ordinal]
        timely = [
            place
            for file in history
            if (place := file.origin.place) is not None and (place.epoch < last.epoch or file.origin.source is not None)
        ]
        newest = timely[-1] if timely else None
        # A file that was archived after the end of its epoch does not say which ranges were left.
        lacks_ranges = first_epoch <= last.epoch <= last_epoch and not any(
            file.row.epoch == last.epoch and file.origin.source is not None for file in history
        )
        # Readers may hold names from the epochs that this restore leaves out, so no other server may get those epochs.
        is_cut = last.epoch < min(last_epoch, files[-1].row.epoch)
        spent_epoch = max(last_epoch, files[-1].row.epoch, last.epoch + 1) if lacks_ranges or is_cut else 0
        return cls(first_epoch=first_epoch, last_epoch=last_epoch, newest=newest, spent_epoch=spent_epoch)

    def build_next_before(self, state: RelayState, row: FileRow, server_uuid: str) -> SourcePlace | None:
        """Build the next place that must be applied before the file `row`, or return None if none is due."""
        if row.epoch < self.first_epoch or state.epoch >= min(row.epoch, self.last_epoch):
            return None
        whole_file = SourceRange(file_name=row.name, start=FIRST_EVENT_POSITION)
        stored = self.newest if self.newest is not None and self.newest.epoch == state.epoch + 1 else SourcePlace()
        place = build_place(state, server_uuid, stored.ranges or [whole_file], is_gap=row.follows_gap)
        place.first_epoch = self.first_epoch
        if stored.epoch:
            place.left_at.clear()
            place.left_at.update(stored.left_at)
        return place

    def build_next_after_end(self, state: RelayState) -> SourcePlace | None:
        """Build the next place up to `spent_epoch`, or return None. It names no server to pull from."""
        if state.epoch >= self.spent_epoch:
            return None
        nowhere = SourceRange(file_name=state.files[-1].name, start=FIRST_EVENT_POSITION)
        return build_place(state, "", [nowhere], is_gap=False)


class RestoreError(ArchiveError):
    """The archive, or the requested part of it, cannot be restored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePlan:
    """The plan for rebuilding a cluster from its binlog archive. `files_to_restore` are copied to the node's disk,
    oldest first. The older `files_left_in_archive` will be served to replicas directly from the archive.
    """

    files_to_restore: Sequence[ArchivedFile]
    files_left_in_archive: Sequence[ArchivedFile]
    names: FileNamesWithEpochs
    """The names of all binlog files that precede the first restored file, in order. The restored relay must not reuse
    these names.
    """
    sources: Mapping[int, ReceiverSession]
    """The properties of each source server, such as its UUID and version. The key is the epoch: the number that the
    relay gave to the series of binlog files from that server.
    """
    snapshot_raft_index: int
    """The Raft index of the snapshot with which the restored log begins. It is higher than every index recorded in the
    archive, so that the restored binlog files sort after the archived files.
    """
    relay_identity_seed: int
    """The random number from which the restored relay derives its `server_id` and `server_uuid`, so that both are the
    same as in the lost cluster.
    """
    registered_backups: Mapping[str, RegisteredBackup]
    """The database backups that were registered with the lost cluster, by name. If the archive's record of these
    backups is missing or may be incomplete, the placeholder `PLACEHOLDER_BACKUP_NAME` is added, which stands for a
    backup that needs all archived files.
    """
    filtered_replicas: Sequence[FilteredReplica] | None = None
    """The replicas that receive only some tables; None if the archive does not record them."""
    places: ArchivedPlaces = field(default_factory=ArchivedPlaces)

    @property
    def total_bytes(self) -> int:
        return sum(file.size for file in self.files_to_restore)

    @property
    def declared_lost_gtids(self) -> GtidSet:
        """The GTIDs, up to the end of the last restored binlog file, of transactions that the relay never received and
        that an operator accepted as lost.
        """
        last = self.files_to_restore[-1]
        return GtidSet.parse(last.origin.declared_lost_gtids).intersect(last.after)

    @property
    def gtid_mode(self) -> bool:
        return all(map(all_transactions_have_gtids, self.sources.values()))


def plan_restore(
    catalogue: ArchivedFileCatalogue, *, room: int, mode: str = GTID_MODE, first: str = "", last: str = ""
) -> RestorePlan:
    """Choose the archived binlog files to restore onto a node that has `room` bytes of space for them.

    `first` and `last` name the files to begin and end with; the defaults are the oldest and the newest file. `mode`
    says whether to replicate by GTID or by position if the archive does not record that. Blocks, and raises
    RestoreError or ArchiveStorageError.
    """
    shown, files = catalogue.store.display_location, catalogue.files()
    chosen = _select_files_in_name_range(files, shown, first=first, last=last)
    _reject_damaged_catalogue_entries(catalogue, chosen, begins=bool(first), ends=bool(last))
    if not chosen:
        raise RestoreError(
            f"{shown} has no archived file, so there is no binlog to restore",
            hint="Check that this archive location is the one in the lost cluster's archive.to setting.",
        )
    _require_no_gaps_between_files(chosen, shown)
    fitting = _newest_files_that_fit(chosen, room)
    listed = _read_matching_backup_list(catalogue)
    backups = dict(listed.backups_by_name) if listed is not None else {}
    if listed is None or not listed.all_members_update_list:
        backups[PLACEHOLDER_BACKUP_NAME] = RegisteredBackup(files[0].gtids_before.copy(), int(time.time()))
    places = ArchivedPlaces.find(files, fitting[-1].row)
    return RestorePlan(
        files_to_restore=fitting,
        files_left_in_archive=chosen[: len(chosen) - len(fitting)],
        names=_list_earlier_file_names(files, fitting[0]),
        sources=_find_sources_by_epoch(files, FILE_POSITION_MODE if places.first_epoch else mode),
        snapshot_raft_index=max(1, *(file.row.last_index for file in files)),
        relay_identity_seed=listed.writer_cluster_identity
        if listed is not None
        else fitting[-1].origin.relay_identity_seed,
        registered_backups=backups,
        places=places,
        filtered_replicas=listed.table_filtered_replicas
        if listed is not None
        else _infer_filtered_replicas(catalogue, files[-1]),
    )


def _infer_filtered_replicas(
    catalogue: ArchivedFileCatalogue, newest: ArchivedFile
) -> Sequence[FilteredReplica] | None:
    """Decide what a restore assumes about replicas that receive only some tables, when the archive has no readable
    record of such replicas.

    Return () if the archive was written by an import or by a kingbus version without table filters, so that no record
    is expected. Return None (unknown) if a record may have been lost.
    """
    is_expected = newest.origin.is_imported or not newest.origin.relay_identity_seed
    return () if is_expected and not find_backup_list_keys(catalogue.store) else None


def _read_matching_backup_list(catalogue: ArchivedFileCatalogue) -> BackupList | None:
    """Read the list of registered database backups from the archive. Return None if the list is missing or unreadable,
    or if a different cluster archived the newest binlog file.
    """
    listed, entries = read_newest_backup_list(catalogue.store), catalogue.entries()
    if not isinstance(listed, BackupList):
        return None
    return listed if not entries or entries[-1].origin.relay_identity_seed == listed.writer_cluster_identity else None


def reload_file_description(catalogue: ArchivedFileCatalogue, file: ArchivedFile) -> ArchivedFile:
    """During a restore, look up again which archive objects hold a binlog file that was only partly uploaded when the
    restore was planned.

    A cluster that is still running merges the partial uploads, later replaces them by the whole file, and soon deletes
    the old objects. Blocks, and raises ArchiveStorageError.
    """
    if file.open_file_pieces is None:
        return file
    catalogue.update_cache(catalogue.load())
    ordinal = file.row.ordinal
    found = catalogue.get_whole_file(ordinal) or catalogue.get_partially_archived_file(ordinal)
    if found is None or (found.row.served_name, found.gtids_before) != (file.row.served_name, file.gtids_before):
        return file
    return found if found.size >= file.size else file


def _select_files_in_name_range(
    files: Sequence[ArchivedFile], shown: str, *, first: str, last: str
) -> Sequence[ArchivedFile]:
    names = [file.row.served_name for file in files]
    for name in filter(None, (first, last)):
        if name not in names:
            raise RestoreError(f"{shown} has no file {name}")
    begin = names.index(first) if first else 0
    end = names.index(last) + 1 if last else len(files)
    if files and begin >= end:
        raise RestoreError(f"{first} comes after {last}")
    return files[begin:end]


def _reject_damaged_catalogue_entries(
    catalogue: ArchivedFileCatalogue, chosen: Sequence[ArchivedFile], *, begins: bool, ends: bool
) -> None:
    """Raise RestoreError if the archive's metadata for a binlog file is damaged or cannot be decrypted, unless
    --first-file or --last-file excludes that file from the restore.
    """
    unreadable: dict[str, object] = {**catalogue.damaged, **catalogue.locked}
    for key, why in sorted(unreadable.items()):
        digits = key.rpartition("/")[2].partition("-")[0]
        if not digits.isdecimal():
            # Skip this object, because its name shows that it is not the catalogue entry of a binlog file.
            continue
        ordinal = int(digits)
        is_before = begins and ordinal < chosen[0].row.ordinal
        if is_before or (ends and ordinal > chosen[-1].row.ordinal):
            continue
        raise RestoreError(
            f"an entry in {catalogue.store.display_location} cannot be read: {why}",
            hint=_hint_for_restoring_around_gap(
                [file for file in chosen if file.row.ordinal < ordinal],
                [file for file in chosen if file.row.ordinal > ordinal],
            ),
        )


def _require_no_gaps_between_files(files: Sequence[ArchivedFile], shown: str) -> None:
    """Raise RestoreError if files or transactions are missing between two neighbouring archived binlog files. If that
    happens in several places, the error names the newest.
    """
    for at in range(len(files) - 1, 0, -1):
        before, after = files[at - 1], files[at]
        names = f"{before.row.served_name} and {after.row.served_name}"
        missing = after.row.ordinal - before.row.ordinal - 1
        if missing:
            what = f"{format_count_with_noun(missing, 'file')} between {names}"
        elif not before.is_continued_by(after.row, after.gtids_before):
            gtids = after.gtids_before.subtract(before.after) or before.after.subtract(after.gtids_before)
            what = f"the transactions {gtids} between {names}"
        else:
            continue
        raise RestoreError(f"{shown} lacks {what}", hint=_hint_for_restoring_around_gap(files[:at], files[at:]))


def _hint_for_restoring_around_gap(before: Sequence[ArchivedFile], after: Sequence[ArchivedFile]) -> str:
    """Return a hint for an archive with a missing or damaged binlog file: which `--first-file` restores only the later
    files, and which `--last-file` restores only the earlier files.
    """
    ways = []
    if after:
        ways.append(
            f"--first-file {quote_shell_word(after[0].row.served_name)} restores only the part "
            "that comes after the gap or damaged file"
        )
    if before:
        ways.append(
            f"--last-file {quote_shell_word(before[-1].row.served_name)} restores what comes "
            "before it (only the older binlog files)"
        )
    return "; ".join(ways) or "The archive has no other binlog file that could be restored."


def build_damaged_file_hint(plan: RestorePlan, file: ArchivedFile) -> str:
    """Return a hint with the `--first-file` and `--last-file` options that let a restore avoid this damaged binlog
    file.
    """
    at = file.row.ordinal
    every = [*plan.files_left_in_archive, *plan.files_to_restore]
    return _hint_for_restoring_around_gap(
        [each for each in every if each.row.ordinal < at], [each for each in every if each.row.ordinal > at]
    )


def _newest_files_that_fit(files: Sequence[ArchivedFile], room: int) -> Sequence[ArchivedFile]:
    """Return the newest files that fit into `room` bytes. Raises RestoreError if not even one file fits."""
    taken, count = 0.0, 0
    for file in reversed(files):
        taken += file.size * RAFT_LOG_SIZE_OVERHEAD_FACTOR
        if taken > room:
            break
        count += 1
    if not count:
        newest = files[-1]
        raise RestoreError(
            f"the newest binlog file to restore, {newest.row.served_name}, has {format_size(newest.size)}, and "
            f"reserve-data-size leaves {format_size(room)} for the log",
            hint="Make reserve-data-size larger.",
        )
    return files[-count:]


def _find_sources_by_epoch(files: Sequence[ArchivedFile], mode: str) -> dict[int, ReceiverSession]:
    """Return the source server of each epoch (the series of binlog files from one source), taken from the newest
    archived file that records the server.

    If no file records an epoch's source, only its version and flavor are known. The next connection to the source then
    begins a new epoch, as it would for another server.
    """
    found: dict[int, ReceiverSession] = {}
    for file in reversed(files):
        if file.origin.source is not None:
            found.setdefault(file.row.epoch, file.origin.source)
    modes = [source.mode for _, source in sorted(found.items()) if source.mode]
    kept = settings_for_next_connection(found[max(found)]) if found else {}
    for file in files:
        version = file.row.start.server_version
        found.setdefault(
            file.row.epoch,
            ReceiverSession(
                source_version=version,
                flavor=server_flavor_of(version),
                mode=modes[-1] if modes else mode,
                variables=kept,
            ),
        )
    return found


def _list_earlier_file_names(files: Sequence[ArchivedFile], first: ArchivedFile) -> FileNamesWithEpochs:
    """Return the names of all binlog files that the relay had before `first`, including files that are not in the
    archive. The restored relay must not reuse these names.
    """
    count = first.row.ordinal - 1
    for file in reversed(files):
        names = expand_file_name_ranges(file.origin.names)
        if file.row.ordinal >= first.row.ordinal and len(names) == file.row.ordinal - 1:
            return names[:count]
    return _guess_earlier_file_names(files, count)


def _guess_earlier_file_names(files: Sequence[ArchivedFile], count: int) -> FileNamesWithEpochs:
    """Guess the names of the relay's first `count` binlog files, for archives from older kingbus versions that do not
    record the earlier names.

    A prefixed name such as `e2-binlog.000001` shows that `binlog.000001` was already in use. The other files are
    assumed to be numbered consecutively.
    """
    held = {file.row.ordinal: (file.row.served_name, file.row.epoch) for file in files}
    taken = {name for name, _ in held.values()}
    oldest = files[0].row
    earlier = [name for each in files for name in _infer_names_already_used(each) if name not in taken]
    free = list(dict.fromkeys(earlier))
    taken.update(free)
    back = 0
    while len(free) < oldest.ordinal - 1:
        back += 1
        name = offset_binlog_name(oldest.name, -back) or f"unknown-{back}"
        if name not in taken:
            free.append(name)
    names: FileNamesWithEpochs = []
    for ordinal in range(1, count + 1):
        if ordinal in held:
            names.append(held[ordinal])
        elif ordinal <= len(free):
            names.append((free[ordinal - 1], 0))
        # This file is missing from the archive, so derive its name from the previous file's name.
        else:
            name = offset_binlog_name(names[-1][0], 1)
            names.append((name if name and name not in taken else f"missing-{ordinal}", 0))
    return names


def _infer_names_already_used(file: ArchivedFile) -> Iterator[str]:
    """Yield the binlog file names that must have been taken already when the relay named this file.

    The relay adds a prefix to avoid reusing a name (`RelayState.choose_unique_file_name`), so `e2-binlog.000001` shows
    that `binlog.000001` was taken.
    """
    name, number = file.row.name, 1
    while name != file.row.served_name and number < len(file.row.served_name):
        yield name
        prefix = f"e{file.row.epoch}-" if number == 1 else f"e{file.row.epoch}-{number}-"
        name = prefix + file.row.name
        number += 1
