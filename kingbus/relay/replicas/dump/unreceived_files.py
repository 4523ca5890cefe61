"""Finds where the log goes on after a binlog file that never reached the relay.

A reader has the name of such a file if a ROTATE event announced it just before the source was replaced or a gap began,
or if it took a snapshot at the source then. This module does no I/O.
"""

from dataclasses import dataclass

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.state.rising_names import get_next_file_name


@dataclass(frozen=True, slots=True, kw_only=True)
class FileAfterUnreceived:
    """The stored `file` that comes after a file that never came."""

    file: FileRow
    is_next: bool
    """Whether the file that never came would have directly followed the last one that did."""


def find_file_after_unreceived(name: str, state: ReadOnlyChannelState) -> FileAfterUnreceived | None:
    """Return the first stored file after `name`, or None unless it is certain that no file will ever have that name."""
    names = state.monotonic_file_names
    if names.served_name(name) in names.used:
        return None
    first_epoch, config = state.place.first_epoch, state.source_config
    # A relay of a relay has no place of its own where its source has one.
    by_position = config is not None and config.mode == "position"
    for file in reversed(state.files):
        is_at_place = by_position or file.follows_gap or 0 < first_epoch <= file.epoch
        if not (is_at_place or file.missing_before):
            continue
        last = get_previous_file(file.ordinal, state)
        if last is None or (last.epoch, get_next_file_name(last.name)) == (file.epoch, file.name):
            continue
        # With GTIDs the plain name may still be given to a file, if the source's numbers have yet to reach it.
        if not is_at_place and file.name < get_next_file_name(last.name):
            continue
        served = state.get_next_served_file_name(last, get_next_file_name(last.name))
        rising = names.get_next_renumbered_name(last, served)
        if name in {served, rising}:
            return FileAfterUnreceived(file=file, is_next=True)
        following = names.get_renumbered_name(file)
        is_served_name = _is_later(name, served) and not _is_later(name, following)
        if is_at_place and (is_served_name or (_is_later(name, rising) and _is_later(following, name))):
            return FileAfterUnreceived(file=file, is_next=False)
    return None


def find_file_after_unread_end(name: str, state: ReadOnlyChannelState) -> FileRow | None:
    """Return the next source's first file, if `name` is the rising name of a file beyond a former source's last one."""
    names = state.monotonic_file_names
    if names.served_name(name) in names.used:
        return None
    for file in reversed(state.files):
        last = get_previous_file(file.ordinal, state)
        if last is not None and last.epoch != file.epoch and _is_later(name, names.get_renumbered_name(last)):
            return file if _is_later(names.get_renumbered_name(file), name) else None
    return None


def get_previous_file(following: int, state: ReadOnlyChannelState) -> FileRow | None:
    """Return the file before the file `following`. If it is purged, the result has only its names and epoch."""
    ordinal, used = following - 1, state.monotonic_file_names.used
    stored = state.file(ordinal)
    if stored is not None or not ordinal:
        return stored
    served = used.name(ordinal)
    epoch = used[served]
    return FileRow(ordinal=ordinal, epoch=epoch, name=served.removeprefix(f"e{epoch}-"), served_name=served)


def _is_later(name: str, other: str) -> bool:
    """Return whether `name` has the base name of `other`, and a higher number."""
    stem, _, number = name.rpartition(".")
    other_stem, _, other_number = other.rpartition(".")
    return stem == other_stem and number.isdecimal() and (len(number), number) > (len(other_number), other_number)
