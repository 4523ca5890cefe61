"""Starts dumps at offsets that the relay or a primary has given out, and judges the orders that they bring."""

import itertools
import re
import struct
import uuid
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace

import pymysql
from pymysql.constants.COMMAND import COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, COM_REGISTER_SLAVE

from tests.drills.primary import advice, judges
from tests.drills.primary.judges import Gap
from tests.drills.primary.writers import find_orders
from tests.support.cluster import KingbusNode
from tests.support.raw_reader import encode_gtid_set

_NON_BLOCKING = 1
_SERVER_IDS = itertools.count(100_000)
_REPLICAS_ATTRIBUTES = {"_client_name": "libmysql", "program_name": "mysqld", "_client_role": "binary_log_listener"}
_WRITE_ROWS = 30
_REFUSED = 1236


def find_relays_name(error: str) -> str:
    """Return the file that the last such error in `error` names for an offset from the relay, or ""."""
    return ["", *re.findall(r"from the relay, use the name \\?'([^'\\]+)", error)][-1]


@dataclass(frozen=True, slots=True)
class Offset:
    """A file and a position, or a GTID set, that a client may have stored."""

    origin: str
    """Who gave it out, and when."""
    had: frozenset[int]
    """The orders before it."""
    file: str = ""
    position: int = 0
    gtids: str = ""

    def __str__(self) -> str:
        return f"{self.gtids or f'{self.file}:{self.position}'} ({self.origin})"


@dataclass(frozen=True, slots=True)
class Trial:
    """Dumps of one user at one node, while the primary has these orders and writes no other."""

    node: KingbusNode
    login: Mapping[str, str]
    orders: AbstractSet[int]
    gap: Gap | None
    is_replica: bool = False

    def judge_primarys(self, offset: Offset) -> str:
        """Return the violation at an offset that a primary has given out, or "". The relay may refuse it."""
        return self._judge(offset, *self._dump(offset))

    def judge_relays(self, offset: Offset, *, is_ambiguous: bool) -> str:
        """Return the violation at an offset from the relay's stream, or "".

        Only a gap may stop it. If another primary has taken over, the relay cannot know whose file the reader
        means, and its error may give another name instead.
        """
        got, error = self._dump(offset)
        if got or not error or self.gap is not None:
            return self._judge(offset, got, error)
        for name in advice.find_files(error) if is_ambiguous else ():
            other = replace(offset, file=name)
            got, again = self._dump(other)
            if not again and not self._judge(other, got, ""):
                return ""
        return f"{self.login['user']} at {offset}: it was refused although nothing was lost: {error}"

    def _judge(self, offset: Offset, got: list[int], error: str) -> str:
        fault = judges.judge_dump(got, error, had=offset.had, orders=self.orders, gap=self.gap)
        return fault and f"{self.login['user']} at {offset}: {fault}"

    def _dump(self, offset: Offset) -> tuple[list[int], str]:
        """Return the orders up to the end of the relay's log, and any error 1236."""
        got: list[int] = []
        address = {"host": self.node.host, "port": self.node.listen_port}
        server_id = next(_SERVER_IDS)
        connection = pymysql.connect(**address, **self.login, ssl_disabled=True, read_timeout=120, defer_connect=True)
        if self.is_replica:
            connection._connect_attrs = _REPLICAS_ATTRIBUTES
        connection.connect()
        with connection:
            connection.query("SET @master_binlog_checksum = @@global.binlog_checksum")
            if self.is_replica:
                connection.query(f"SET @slave_uuid = '{uuid.uuid4()}'")
                # It reports no host, user, password or port.
                connection._execute_command(COM_REGISTER_SLAVE, struct.pack("<I13x", server_id))
                connection._read_ok_packet()
            connection._execute_command(*_encode_request(offset, server_id))
            try:
                while not (packet := connection._read_packet()).is_eof_packet():
                    event = packet.get_all_data()[1:]
                    got += find_orders(event.decode("latin-1")) if event[4] == _WRITE_ROWS else ()
            except pymysql.OperationalError as error:
                if error.args[0] != _REFUSED:
                    raise
                return got, error.args[1]
        return got, ""


def _encode_request(offset: Offset, server_id: int) -> tuple[int, bytes]:
    if not offset.gtids:
        return COM_BINLOG_DUMP, struct.pack("<IHI", offset.position, _NON_BLOCKING, server_id) + offset.file.encode()
    gtids = encode_gtid_set(offset.gtids)
    return COM_BINLOG_DUMP_GTID, struct.pack("<HIIQI", _NON_BLOCKING, server_id, 0, 4, len(gtids)) + gtids
