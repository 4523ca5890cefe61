"""Implements GTID_SUBSET, GTID_SUBTRACT and MariaDB's BINLOG_GTID_POS without blocking the event loop.

A GTID set can be as long as a whole statement. Sets are therefore parsed, compared and formatted in pieces, between
which other tasks run.
"""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Final
from uuid import UUID

import numpy as np

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, is_mariadb_domain_server_key
from kingbus.mysql.protocol.commands import DUMP_GTID_SET_UUIDS_MAX
from kingbus.mysql.protocol.errors import (
    evaluation_step_limit_error,
    malformed_gtid_set_error,
    unknown_function_error,
    unknown_gtid_position_error,
)
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.sql.budget import StatementResourceBudget
from kingbus.relay.sql.conditions import convert_to_number
from kingbus.relay.sql.session import ServerProperties

PIECE_CHARS: Final = 8192
"""A long GTID set is parsed in parts of about this many characters, between which other tasks can run. Parsing takes up
to a microsecond per character.
"""

_INTERVALS_PER_YIELD: Final = 4096
"""The number of GTID intervals that are formatted without yielding."""

_GTID_TAG_PATTERN: Final = re.compile(r"(?:^|:)\s*([A-Za-z_]\w*)\s*(?=:)", re.ASCII)
_TAGGED_GTID_FORMAT_MARKER: Final = 1
_ENCODED_GTID_INTERVAL_BYTES: Final = 16


def split_gtid_set_text(text: str) -> Iterator[str]:
    """Split the text of a GTID set into smaller valid sets, none of them much longer than `PIECE_CHARS`."""
    short: list[str] = []
    length = 0
    for part in text.split(","):
        if length + len(part) > PIECE_CHARS:
            yield ",".join(short)
            short, length = [], 0
        if len(part) > PIECE_CHARS:
            yield from _split_single_uuid_gtid_text(part.strip())
        else:
            short.append(part)
            length += len(part) + 1
    yield ",".join(short)


def _split_single_uuid_gtid_text(group: str) -> Iterator[str]:
    """Split a long GTID text of one server, `uuid:1-5:7-9:...`, into shorter valid GTID sets. Each result repeats the
    UUID and the GTID tag that is in effect.
    """
    uuid, _, numbers = group.partition(":")
    if len(uuid.strip()) not in {32, 36}:
        raise evaluation_step_limit_error("intervals of a GTID set", PIECE_CHARS)
    at, tag = 0, ""
    while at < len(numbers):
        end = numbers.find(":", at + PIECE_CHARS)
        end = len(numbers) if end < 0 else end
        piece = numbers[at:end]
        first, _, last = piece.rpartition(":")
        if end < len(numbers) and first and not last.strip()[:1].isdecimal():
            # This part of the GTID text would end with a tag. Move the tag to the next part, because a tag applies to
            # the numbers after it.
            piece, end = first, at + len(first)
        named = f"{tag}:" if tag and piece.strip()[:1].isdecimal() else ""
        yield f"{uuid}:{named}{piece}"
        tags = _GTID_TAG_PATTERN.findall(f"{piece}:")
        tag = tags[-1] if tags else tag
        at = end + 1


def _is_ascending_single_uuid_text(piece: str) -> bool:
    """Return whether the text has only ascending numbers of one server UUID, a form that parses much faster."""
    numbers = piece[36:].replace("-", ":").strip(":")
    if not numbers.replace(":", "").isdecimal() or not numbers.isascii() or "::" in numbers:
        return False
    found = np.fromstring(numbers, dtype=np.uint64, sep=":")
    return bool((found[1:] >= found[:-1]).all())


async def parse_gtid_set_in_budget(value: CellValue, budget: StatementResourceBudget) -> GtidSet:
    """Parse a GTID set, counting the work against the SQL statement's limit and yielding to other tasks if the set is
    long. Raises MySQL error 1772 if the set is malformed, and 3170 if it is too large.
    """
    text = str(value)
    try:
        if len(text) <= PIECE_CHARS:
            budget.charge_work_units(len(text) // 8 + 1, "GTID sets")
            return GtidSet.parse(text)
        count, encoded = 0, []
        for piece in split_gtid_set_text(text):
            await budget.charge_and_yield(
                len(piece) // (16 if _is_ascending_single_uuid_text(piece) else 1), "GTID sets"
            )
            groups, body = _encode_tagged_gtid_set_body(GtidSet.parse(piece))
            count += groups
            if count > DUMP_GTID_SET_UUIDS_MAX + len(text) // PIECE_CHARS:
                raise evaluation_step_limit_error("server uuids of a GTID set", DUMP_GTID_SET_UUIDS_MAX)
            encoded.append(body)
        head = _TAGGED_GTID_FORMAT_MARKER << 56 | count << 8 | _TAGGED_GTID_FORMAT_MARKER
        return GtidSet.decode(head.to_bytes(8, "little") + b"".join(encoded))
    except MalformedGtidSetError:
        raise malformed_gtid_set_error(text) from None


def _encode_tagged_gtid_set_body(found: GtidSet) -> tuple[int, bytes]:
    """Return the number of (UUID, tag) pairs in a GTID set, and the set in MySQL's binary format for tagged GTIDs
    without the 8-byte header, so that several results can be concatenated.
    """
    encoded = found.encode()
    head = int.from_bytes(encoded[:8], "little")
    if head >> 56 == _TAGGED_GTID_FORMAT_MARKER:
        return (head >> 8) & 0xFFFF_FFFF_FFFF, encoded[8:]
    at, body = 8, bytearray()
    for _ in range(head):
        intervals = int.from_bytes(encoded[at + 16 : at + 24], "little")
        end = at + 24 + _ENCODED_GTID_INTERVAL_BYTES * intervals
        body += encoded[at : at + 16] + b"\0" + encoded[at + 16 : end]
        at = end
    return head, bytes(body)


async def gtid_subset(first: CellValue, second: CellValue, budget: StatementResourceBudget) -> int:
    """Implement GTID_SUBSET: return 1 if the first set is a subset of the second, and otherwise 0."""
    sets = (await parse_gtid_set_in_budget(first, budget), await parse_gtid_set_in_budget(second, budget))
    budget.charge_work_units((len(str(first)) + len(str(second))) // 256, "GTID sets")
    return int(sets[1].contains(sets[0]))


async def gtid_subtract(first: CellValue, second: CellValue, budget: StatementResourceBudget) -> str:
    """Implement GTID_SUBTRACT: return the GTIDs of the first set that are not in the second."""
    sets = (await parse_gtid_set_in_budget(first, budget), await parse_gtid_set_in_budget(second, budget))
    await budget.charge_and_yield((len(str(first)) + len(str(second))) // 64, "GTID sets")
    return await format_gtid_set_on_one_line(sets[0].subtract(sets[1]), budget)


async def binlog_gtid_pos(file: CellValue, position: CellValue, properties: ServerProperties) -> str:
    """Implement BINLOG_GTID_POS: return the GTID position at a file offset.

    Raises error 1305 if that position is unknown, after which a replica continues without GTIDs.
    """
    if properties.flavor != MARIADB:
        raise unknown_function_error("binlog_gtid_pos")
    found: str | None = None
    number = convert_to_number(position)
    if isinstance(number, int) and number >= 0:
        found = await properties.binlog_gtid_pos(str(file), number)
    if found is None:
        raise unknown_gtid_position_error()
    return found


async def format_gtid_set_on_one_line(found: GtidSet, budget: StatementResourceBudget) -> str:
    """Format a GTID set as MySQL does, but on one line."""
    if any(map(is_mariadb_domain_server_key, found.uuids())):
        return str(found)  # Format a MariaDB GTID set in one step, because such sets are short.
    parts: list[str] = []
    last = b"", ""
    runs = found.runs()
    while some := list(islice(runs, _INTERVALS_PER_YIELD)):
        await budget.charge_and_yield(len(some), "GTID sets")
        for uuid, tag, start, end in some:
            if uuid != last[0]:
                parts.append(f",{UUID(bytes=uuid)}")
                last = uuid, ""
            if tag != last[1]:
                parts.append(f":{tag}")
                last = uuid, tag
            parts.append(f":{start}" if start == end else f":{start}-{end}")
    return "".join(parts).removeprefix(",")
