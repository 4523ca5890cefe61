"""Encodes the summary of an archived binlog file's tables and statements, which lets a search skip the file without
downloading it.

The summary (`BinlogContentSummary`) is compressed with zstd and stored in base64 in the file's JSON metadata. Every
node keeps all metadata in memory, so a summary is decoded only during a search.
"""

from base64 import b64decode, b64encode
from collections import deque
from functools import partial
from typing import Final

import zstandard

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.log.contents import BinlogContentSummary, summarize_batch_contents
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadableBinlog
from kingbus.relay.log.walk import BinlogFileBatchIterator

_DECOMPRESSED_BYTES_MAX: Final = 1 << 20


def encode_search_summary(contents: BinlogContentSummary) -> str:
    return b64encode(zstandard.ZstdCompressor(write_checksum=True).compress(contents.encode())).decode()


def decode_search_summary(notes: str) -> BinlogContentSummary | None:
    """Decode the list of tables and statements that is stored with an archived file. Return None if the list is missing
    or unreadable, in which case a search has to read the file itself.
    """
    try:
        frame = b64decode(notes, validate=True)
        if not 0 <= zstandard.frame_content_size(frame) <= _DECOMPRESSED_BYTES_MAX:
            return None
        return BinlogContentSummary.decode(zstandard.ZstdDecompressor().decompress(frame))
    except ValueError, zstandard.ZstdError:
        return None


class FileSummarizer:
    """Collects the tables and statements of a local binlog file, step by step.

    Summaries in the relay's index are used where they exist, and the other events are read and parsed. Errors from
    reading the log are passed on.
    """

    def __init__(self, log: ReadableBinlog, file: FileRow) -> None:
        self.summary = BinlogContentSummary()
        self._log = log
        self._walk = BinlogFileBatchIterator(log, file)
        self._of_batch = partial(summarize_batch_contents, has_checksums=bool(file.start.checksum_algorithm))
        self._unnoted: deque[IndexedBatchMetadata] = deque()

    async def advance_to(self, position: int) -> None:
        """Add at least the events before `position` to `summary`."""
        log, walk, unnoted = self._log, self._walk, self._unnoted
        while True:
            while unnoted and unnoted[0].batch_row.start_position <= position:
                row = unnoted.popleft()
                parse = partial(self._of_batch, await walk.read_batch(row), row.batch_row.packets)
                self.summary = self.summary.union(await log.in_thread(parse))
            if unnoted or not (rows := await walk.rows()):
                return
            merge = partial(_merge_indexed_summaries, self.summary, list(rows))
            self.summary, found = await log.in_thread(merge)
            unnoted.extend(found)
            rows.clear()


def _merge_indexed_summaries(
    whole: BinlogContentSummary, rows: list[IndexedBatchMetadata]
) -> tuple[BinlogContentSummary, list[IndexedBatchMetadata]]:
    """Merge into `whole` the precomputed summaries of tables and statements that the event batches in `rows` have.
    Return the merged summary, and the batches without a summary, whose events must be parsed.
    """
    unnoted = []
    for row in rows:
        if (own := row.contents()) is None:
            unnoted.append(row)
        else:
            whole = whole.union(own)
    return whole, unnoted
