"""The notes of an archived file: its tables and statements, so that a search need not fetch it.

They are one text in the file's entry: `relay.contents.Contents`, compressed with zstd, in Base64.
Every node keeps all entries in memory, so the text is only opened for a search.
"""

from base64 import b64decode, b64encode
from functools import partial
from typing import Final

import zstandard

from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.contents import Contents, contents_of
from kingbus.relay.served_rows import Readable, Row
from kingbus.relay.walk import FileWalk

_OPENED_BYTES_MAX: Final = 1 << 20


def notes_text(contents: Contents) -> str:
    return b64encode(
        zstandard.ZstdCompressor(write_checksum=True).compress(contents.encode())
    ).decode()


def contents_in(notes: str) -> Contents | None:
    """None if there are no notes, or they cannot be read; then the file itself has to be."""
    try:
        frame = b64decode(notes, validate=True)
        if not 0 <= zstandard.frame_content_size(frame) <= _OPENED_BYTES_MAX:
            return None
        return Contents.decode(zstandard.ZstdDecompressor().decompress(frame))
    except (ValueError, zstandard.ZstdError):
        return None


async def contents_of_file(log: Readable, file: FileRow) -> Contents:
    """From the notes of its spans, and from the rows that have none. Raises what reading raises."""
    walk, whole = FileWalk(log, file), Contents()
    of_batch = partial(contents_of, has_checksums=bool(file.start.checksum_algorithm))
    while rows := await walk.rows():
        whole, unnoted = await log.in_thread(partial(_with_noted, whole, list(rows)))
        rows.clear()
        for row in unnoted:
            own = await log.in_thread(partial(of_batch, await walk.batch(row), row.row.packets))
            whole = whole.union(own)
    return whole


def _with_noted(whole: Contents, rows: list[Row]) -> tuple[Contents, list[Row]]:
    """The contents with those of the rows that have a note, and the other rows."""
    unnoted = []
    for row in rows:
        if (own := row.contents()) is None:
            unnoted.append(row)
        else:
            whole = whole.union(own)
    return whole, unnoted
