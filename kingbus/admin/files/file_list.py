"""Builds the admin API's lists of binlog files in worker threads, a few files at a time.

Each file is listed with the GTID set executed before it, which can be a megabyte of text, and there may be thousands of
files. For closed files, that text is therefore formatted once and cached in compressed form.
"""

from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary
from zlib import compress, decompress

import trio

from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.channel import ChannelArchive
from kingbus.admin.files.models import FileData
from kingbus.base.pb import record_pb2
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.file_content import iterate_missing_ranges
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import follows_accepted_gap, is_binlog_file_complete, missing_before
from kingbus.relay.state.relay_state import RelayState

FILES_AT_ONCE: Final = 200
GTID_SET_BYTES_PER_CHUNK: Final = 2 << 20
"""How many bytes of encoded GTID sets are decompressed in one iteration of the event loop, which takes a few
milliseconds.
"""

_GTIDS_NOT_REQUESTED: Final = b""
_FileToFormat: TypeAlias = tuple[FileRow, bytes | None, bytes, bool | None, str]
"""The input for formatting one binlog file in an API reply: the file's metadata, its cached previous-GTIDs text or
None, its binary-encoded previous GTIDs if no text is cached, whether it is archived, and its rising name.
"""


class BinlogFileLister:
    """Lists the stored binlog files of one node, and caches their GTID sets as text."""

    def __init__(self) -> None:
        self._held: WeakKeyDictionary[RelayState, dict[int, bytes]] = WeakKeyDictionary()
        """For each channel, the compressed text of each binlog file's previous GTID set, keyed by the file's sequence
        number.
        """

    async def list_local_files(
        self, state: RelayState, archive: ChannelArchive | None, *, gtids: bool = True
    ) -> AsyncIterator[Sequence[FileData]]:
        """Yield API descriptions of this node's binlog files, a few at a time and oldest first. If `gtids` is false,
        omit `previous_gtids`.
        """
        texts = self._held.setdefault(state, {})
        for ordinal in [each for each in list(texts) if state.file(each) is None]:
            del texts[ordinal]
        taken: list[_FileToFormat] = []
        set_bytes = 0
        for held in list(state.files):
            known = texts.get(held.ordinal) if gtids else _GTIDS_NOT_REQUESTED
            encoded = state.previous_gtids(held) if known is None else b""
            if known is None and not encoded:
                continue  # Skip a file that has been purged since the listing began.
            # Copy the index record of the open binlog file, because it keeps changing while another thread formats it.
            row = held if held.closed else copy_protobuf_message(held)
            archived = archive.is_file_archived(held) if archive is not None else None
            taken.append((row, known, encoded, archived, state.monotonic_file_names.get_renumbered_name(held)))
            set_bytes += len(encoded)
            if len(taken) >= FILES_AT_ONCE or set_bytes >= GTID_SET_BYTES_PER_CHUNK:
                yield await trio.to_thread.run_sync(_format_binlog_files, texts, taken, state.epoch)
                taken, set_bytes = [], 0
        if taken:
            yield await trio.to_thread.run_sync(_format_binlog_files, texts, taken, state.epoch)


def _format_binlog_files(
    texts: dict[int, bytes], taken: Iterable[_FileToFormat], current_epoch: int
) -> Sequence[FileData]:
    """Convert a batch of binlog files to admin API models. Cache each closed file's formatted previous-GTIDs text in
    `texts`.
    """
    found = []
    for row, known, encoded, archived, rising_name in taken:
        text = None
        if known is None:
            text = str(GtidSet.decode(encoded))
            if row.closed:
                texts[row.ordinal] = compress_text(text)
        elif known is not _GTIDS_NOT_REQUESTED:
            text = decompress_text(known)
        found.append(
            describe_binlog_file(
                row, previous_gtids=text, archived=archived, rising_name=rising_name, current_epoch=current_epoch
            )
        )
    return found


def compress_text(text: str) -> bytes:
    return compress(text.encode(), 1)


def decompress_text(text: bytes) -> str:
    return decompress(text).decode()


def describe_binlog_file(
    row: record_pb2.FileRow, *, previous_gtids: str | None, archived: bool | None, rising_name: str, current_epoch: int
) -> FileData:
    """Build the admin API's description of a binlog file that this node stores.

    `archived` is None if no binlog archive is configured, and `previous_gtids` is None if the client asked to omit GTID
    sets.
    """
    return FileData(
        name=row.served_name,
        size=row.end_position,
        epoch=row.epoch,
        complete=is_binlog_file_complete(row),
        first_index=row.first_index,
        previous_gtids=previous_gtids,
        first_time=time_text(row.first_time),
        last_time=time_text(row.last_time),
        last_received=time_text(row.last_received),
        closed=row.closed,
        gaps=list(iterate_missing_ranges(row)),
        missing_before=str(missing_before(row)) or None,
        follows_gap=follows_accepted_gap(row),
        archived=archived,
        source_name=row.name,
        is_of_current_source=row.epoch == current_epoch,
        connector_name=rising_name,
    )
