"""The ways to read a shop's log. Each can stop at a deadline, and says what it got until then."""

import base64
import http.client
import json
import struct
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any, BinaryIO
from urllib.parse import urlencode, urlsplit

from scripts.benchmark.committed_logs import QUIET_TABLE, Shop
from tests.support.cluster import KingbusNode
from tests.support.raw_reader import RawReader, open_dump

SECONDS_MAX = 900.0
"""For what cannot stop earlier."""
PLANNED_BYTES = 10_000_000
_BLOCK_BYTES = 64 << 10
_OWN_BYTES = 2048
"""At the start and the end of a dump are artificial events, which name the server."""
_EOF = b"\x05\0\0", b"\xfe"
_GTID, _TABLE_MAP, _XID = 33, 19, 16
_MISSED = 5
"""Transactions that a replica lacks when it reconnects."""

_OF_A_PLAN = (
    *("complete", "missing", "end", "time", "file", "position", "transactions", "bytes"),
    *("dependent_gtid_set", "doubtful_gtid_set", "left_out_tables"),
)
"""What does not depend on the node that is asked, or on the moment."""

Login = tuple[int, str, str]
IsOver = Callable[[], bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What a reader got. One that stopped early has the first `parts` of the whole answer."""

    parts: list[Any]
    amount: float = 1.0
    """How far it came, in a unit of its own."""
    is_whole: bool = True

    def agrees_with(self, whole: Answer) -> bool:
        """Whether it is that answer, or its beginning."""
        return self.parts == (whole.parts if self.is_whole else whole.parts[: len(self.parts)])


def after(seconds: float) -> IsOver:
    """A deadline."""
    end = time.monotonic() + seconds
    return lambda: time.monotonic() > end


def catch_up(login: Login, is_over: IsOver, *, tls: bool = False) -> Answer:
    """A dump of everything that ends by itself; the checksums of its blocks."""
    port, user, password = login
    sums: list[int] = []
    total, last = 0, b""
    with open_dump(
        port=port, user=user, password=password, gtid_set="", heartbeat_seconds=0, tls=tls, ends=True
    ) as connection:
        connection.settimeout(SECONDS_MAX)
        block, filled = memoryview(bytearray(_BLOCK_BYTES)), 0
        # The last flags are those of an EOF packet with autocommit; an XID may look like the rest.
        while (last[:3], last[4:5], last[5:]) != (*_EOF, b"\0\0\x02\0"):
            if is_over():
                return Answer(parts=sums[:-2], amount=total, is_whole=False)
            count = connection.recv_into(block[filled:])
            assert count, f"the dump was cut after {total} bytes"
            last = (last + block[max(filled, filled + count - 9) : filled + count])[-9:]
            total, filled = total + count, (filled + count) % _BLOCK_BYTES
            if not filled:
                sums.append(zlib.crc32(block[0 if sums else _OWN_BYTES :]))
    return Answer(parts=[*sums[: (total - _OWN_BYTES) // _BLOCK_BYTES], total], amount=total)


def reconnect(login: Login, shop: Shop) -> Answer:
    """A replica that has all but the last transactions."""
    port, user, password = login
    had = shop.through(shop.last - _MISSED)
    with RawReader(port=port, user=user, password=password, gtid_set=had, non_blocking=True) as reader:
        seen = reader.join(seconds=SECONDS_MAX)
    assert (seen.end, seen.faults, len(seen.transactions)) == ("eof", [], _MISSED), seen
    return Answer(parts=seen.transactions)


@contextmanager
def _get(node: KingbusNode, path: str, **query: object) -> Iterator[http.client.HTTPResponse]:
    address = urlsplit(node.admin_url).netloc
    with closing(http.client.HTTPConnection(address, timeout=SECONDS_MAX)) as connection:
        connection.request("GET", f"{path}?{urlencode(query)}")
        with connection.getresponse() as reply:
            assert reply.status == 200, f"{path}: {reply.status} {reply.read()!r}"
            yield reply


def _lines(node: KingbusNode, path: str, key: str, is_over: IsOver, **query: object) -> Answer:
    """One key of the lines of a streamed reply; the amount is the share of the log."""
    parts = []
    with _get(node, path, **query) as reply:
        for line in map(json.loads, reply):
            if key in line:
                parts.append(line[key])
            if "message" in line:
                assert line["message"] == "success", line
                return Answer(parts=parts)
            if 0 < line.get("read", 0) < line.get("size", 0) and is_over():
                return Answer(parts=parts, amount=line["read"] / line["size"], is_whole=False)
    raise AssertionError(f"{path} has no last line")


def find(node: KingbusNode, is_over: IsOver, **query: object) -> Answer:
    """What `binlog find` asks for; there must be a hit."""
    answer = _lines(node, "/binlog/find", "found", is_over, **query)
    assert answer.parts or not answer.is_whole, f"nothing was found for {query}"
    return answer


def later_log(node: KingbusNode, shop: Shop, is_over: IsOver) -> Answer:
    """What an undo of the mistake reads. Transactions of other tables may come, and are dropped."""
    place = {"file": shop.file.name, "position": shop.mistake_position}
    answer = _lines(node, "/binlog/since", "data", is_over, tables=QUIET_TABLE, **place)
    found = transactions_of(b"".join(map(base64.b64decode, answer.parts)), QUIET_TABLE)
    assert found or not answer.is_whole, "the later log lacks the mistake"
    return Answer(parts=found, amount=answer.amount, is_whole=answer.is_whole)


def transactions_of(events: bytes, table: str) -> list[bytes]:
    """The transactions among these events that change the table."""
    names = b"".join(bytes([len(name)]) + name + b"\0" for name in table.encode().split(b"."))
    found, is_wanted, start, at = [], False, 0, 0
    while at + 13 <= len(events):
        kind, size = struct.unpack_from("<4xB4xI", events, at)
        if kind == _GTID:
            start, is_wanted = at, False
        elif kind == _TABLE_MAP:
            is_wanted |= names in events[at : at + size]
        elif kind == _XID and is_wanted:
            found.append(events[start : at + size])
        at += size
    return found


def planned_share(shop: Shop) -> float:
    """The part of the log that `plan_without` covers."""
    return min(1.0, PLANNED_BYTES / shop.load.binlog_bytes)


def plan_without(node: KingbusNode, shop: Shop) -> Answer:
    """A recovery from just before the mistake that leaves it out."""
    last = shop.mistake + int((shop.last - shop.mistake) * planned_share(shop))
    body = {
        "backup_gtids": shop.through(shop.mistake - 1),
        "after": f"{shop.uuid}:{last}",
        "without": [f"{shop.uuid}:{shop.mistake}"],
    }
    plan = node.ask("POST", "/recovery/plan", body, seconds=SECONDS_MAX)
    return Answer(parts=[(key, plan[key]) for key in _OF_A_PLAN])


def export(node: KingbusNode, shop: Shop, is_over: IsOver) -> Answer:
    """The requests of `binlog export`, whose replies must be the source's file."""
    with shop.file.open("rb") as original:
        while original.peek(1):
            if is_over():
                return Answer(parts=[], amount=original.tell(), is_whole=False)
            start = {"from": original.tell()}
            with _get(node, "/binlog/content", file=shop.file.name, **start) as reply:
                require_next(original, reply.read(), "the export")
        return Answer(parts=[], amount=original.tell())


def require_next(original: BinaryIO, data: bytes, what: str) -> None:
    """Fail unless the source's file goes on with these bytes."""
    at = original.tell()
    if not data or original.read(len(data)) != data:
        raise AssertionError(f"{what} differs from the source's file after byte {at}")
