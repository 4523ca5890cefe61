"""Binary logs without GTIDs, made of chosen transactions, and a search for the relay's place in them."""

import zlib
from dataclasses import dataclass

import zstandard

from kingbus.base.inputs.places import Place
from kingbus.mysql.binlog import artificial
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.protocol.providers import Provider
from kingbus.relay.source.choice.dumps import build_resume_point, split_batch
from kingbus.relay.source.choice.place.matching import LogMatcher
from kingbus.relay.source.choice.place.verdict import PlaceRequest, ServerFacts, decide_place
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import TransactionSplitter
from tests.support.events import BinlogFile, Stored, length_encoded, packets_of, query

BLUE, GREEN = 1, 2
EPOCH = 1_700_000_000


@dataclass(frozen=True)
class Written:
    """One row in a table, or a statement. `tick` is its commit time in ms after EPOCH, and the row's value."""

    tick: int
    origin: int = BLUE
    table: str = "shop.orders"
    statement: str = ""
    creation: str = ""
    """The statement that precedes the row, as after CREATE TABLE ... SELECT."""
    is_compressed: bool = False
    columns: int = 1
    column_type: int = 3
    rows: EventType = EventType.WRITE_ROWS
    has_time: bool = True
    """False if it comes from MySQL 5.7."""

    @property
    def identity(self):
        return self.origin, self.tick

    @property
    def matters(self):
        return not self.table.startswith("mysql.")


def heartbeat(tick, origin=GREEN):
    return Written(tick, origin, table="mysql.rds_heartbeat2")


def alter(tick, origin=GREEN):
    return Written(tick, origin, statement="ALTER TABLE shop.orders ADD c INT")


class Log:
    """A server's files. Each item of `files` lists the transactions of one."""

    def __init__(self, server_id, *files, version="8.0.33", created=EPOCH, first_number=1, has_gtids=False):
        """With `has_gtids`, a transaction's origin is its UUID, and its tick is its number."""
        self.server_id, self.version, self.has_gtids = server_id, version, has_gtids
        self.files, self.spans = [], []
        for number, written in enumerate(files, first_number):
            if self.files:
                self.files[-1].rotate(f"log.{number:06}")
            self.files.append(BinlogFile(f"log.{number:06}", version=version, created=created + number).begin())
            for each in written:
                self._add(each)

    def _add(self, written):
        file, start = self.files[-1], self.files[-1].position
        parts = self._list_parts(written)
        if written.is_compressed:
            inner = b"".join(self._build(written, type_, body, crc=False) for type_, body in parts)
            packed = zstandard.compress(inner)
            fields = ((2, 0), (3, len(inner)), (1, len(packed)))
            head = b"".join(bytes((key, len(length_encoded(value)))) + length_encoded(value) for key, value in fields)
            parts = [(EventType.TRANSACTION_PAYLOAD, head + b"\0" + packed)]
        first = EventType.GTID if self.has_gtids else EventType.ANONYMOUS_GTID
        for type_, body in [(first, self._build_gtid(written, parts)), *parts]:
            end = file.position + 23 + len(body)
            file.events.append(Stored(self._build(written, type_, body, log_pos=end), file.position, end))
            file.position = end
        self.spans.append((written, Place(file.name, start), Place(file.name, file.position)))

    def _list_parts(self, written):
        if written.statement:
            return [(EventType.QUERY, query(written.statement.encode()))]
        names = b"".join(bytes((len(each),)) + each.encode() + b"\0" for each in written.table.split("."))
        unused_bits = b"\xfe" if self.version < "8" else b"\0"
        table = names + bytes((written.columns, *[written.column_type] * written.columns, 0, 0))
        head = zlib.crc32(table).to_bytes(8, "little")
        return [
            (EventType.QUERY, query(b"BEGIN")),
            *([(EventType.QUERY, query(written.creation.encode()))] if written.creation else []),
            (EventType.TABLE_MAP, head + table),
            (written.rows, head + b"\2\0\1\xff" + unused_bits + written.tick.to_bytes(4, "little")),
            (EventType.XID, bytes(8)),
        ]

    def _build_gtid(self, written, parts):
        gtid = written.origin.to_bytes(16) + written.tick.to_bytes(8, "little") if self.has_gtids else bytes(24)
        body = b"\0" + gtid + b"\2" + bytes(16)
        if self.version < "8":
            return body
        stamp = (EPOCH * 1000 + written.tick) * 1000 if written.has_time else 0
        if written.origin != self.server_id:
            body += (stamp + 5 | 1 << 55).to_bytes(7, "little")
        body += stamp.to_bytes(7, "little")
        length = 23 + len(body) + 3 + 4 + sum(23 + len(part) for _, part in parts)
        return body + b"\xfc" + length.to_bytes(2, "little") + bytes(4)

    def _build(self, written, type_, body, *, crc=True, log_pos=0):
        second = EPOCH + written.tick // 1000
        return artificial.build_event(type_, body, server_id=written.origin, crc=crc, timestamp=second, log_pos=log_pos)

    def start_of(self, written):
        return next(start for each, start, _ in self.spans if each.identity == written.identity)

    def end_of(self, written):
        return next(end for each, _, end in self.spans if each.identity == written.identity)

    def list_pulled(self, ranges):
        """The transactions that a receiver would get with these ranges."""
        last = ranges[-1].file_name
        return [
            written
            for written, start, _ in self.spans
            if start.file > last
            or any(
                each.file_name == start.file and each.start <= start.position < (each.end or 1e18) for each in ranges
            )
        ]

    def iter_batches(self, batch_bytes=1 << 20):
        parser = BinlogStreamParser(build_resume_point(), batch_bytes=batch_bytes)
        parser.receive(b"".join(packets_of(event for file in self.files for event in file.sent_from(4))))
        while batches := parser.take(idle=False) or parser.take(idle=True):
            yield from batches

    def iter_split(self, batch_bytes):
        splitter = None
        for batch in self.iter_batches(batch_bytes):
            if batch.meta.HasField("file_start"):
                splitter = TransactionSplitter(batch.meta.file_start)
            yield batch.meta, split_batch(splitter, batch)

    def as_window(self, batch_bytes=1 << 20, **more):
        newest = self.files[-1]
        return Window(
            parts=[part for _, parts in self.iter_split(batch_bytes) for part in parts],
            end=(len(self.files), newest.position),
            source_id=self.server_id,
            held_files=frozenset((each.name, each.created) for each in self.files),
            newest_file=(newest.name, newest.created),
            last_time=newest.created,
            **more,
        )


def search(
    relay,
    server,
    *,
    batch_bytes=1 << 20,
    left_at=None,
    may_replicate=False,
    obstacle=None,
    provider=Provider.RDS,
    **request,
):
    """Return the verdict for a relay that has the log or window `relay`, at a server with the log `server`."""
    request = PlaceRequest(**request)
    window = relay if isinstance(relay, Window) else relay.as_window(batch_bytes, left_at=left_at or {})
    matcher = LogMatcher(window, server_id=server.server_id, provider=provider, at=request.at)
    feed(matcher, server, batch_bytes)
    facts = ServerFacts(address="db:3306", old_providers=[provider], may_replicate=may_replicate, obstacle=obstacle)
    return decide_place(matcher, facts, request)


def feed(matcher, server, batch_bytes):
    """Feed the batches after the matcher's cursor."""
    cursor = (matcher.files[-1].name, matcher.files[-1].size) if matcher.files else ("", 0)
    for meta, parts in server.iter_split(batch_bytes):
        if meta.HasField("file_start") and meta.file_name > cursor[0]:
            matcher.begin_file(meta.file_name, meta.file_start)
        for part in parts:
            if (meta.file_name, part.starts[0]) >= cursor:
                matcher.add(part)
        if meta.visible_packets and (meta.file_name, meta.visible_position) >= cursor:
            matcher.pass_to(meta.visible_position)
