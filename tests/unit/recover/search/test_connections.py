"""MariaDB has the connection behind the optional fields of its GTID event, or not at all."""

from itertools import product

import pytest

from kingbus.mysql.binlog.event_types import EventType
from kingbus.recover.search.limits import SearchWarningCode
from kingbus.recover.search.question import SearchRequest, run_search_request
from tests.support.changes import TABLE_MAP, WRITE_ROWS, rows, table_map
from tests.support.recovery.searches import new_file
from tests.support.relay_logs import XID
from tests.support.relay_node import RelayNode


@pytest.mark.parametrize("size", [1, 200])
async def test_every_form_of_a_mariadb_gtid_event_is_parsed(size: int) -> None:
    node, file = RelayNode(), new_file(1, 0)
    commit_ids = (0, b""), (0x02, b"\x10" * 8)
    xids = (0, b""), (0x40, bytes(4) + b"\x02\x01abc")
    extras = b"", b"\x10\x07\0\0\0", b"\x10\x08\0\0\0", b"\x15\x02" + bytes(8) + b"\x07\0\0\0"
    for number, (commit, xid, extra) in enumerate(product(commit_ids, xids, extras), start=1):
        body = number.to_bytes(12, "little") + bytes((commit[0] | xid[0],))
        body = (body + commit[1] + xid[1] + extra).ljust(19, b"\0")
        file._add(EventType.GTID_MARIADB, body, gtid=(file.uuid, "", number), in_transaction=True)
        file._add(TABLE_MAP, table_map("shop", "orders", 1), in_transaction=True)
        file._add(WRITE_ROWS, rows("insert", 1, 1), in_transaction=True)
        file._add(XID, bytes(8), in_transaction=True, ends=True)
    node.hold(file, size=size)
    found = []

    async def report(lines):
        found.extend(line["found"]["connection"] for line in lines if "found" in line)

    await run_search_request(node.relay, SearchRequest({}, limit=99), report)
    assert found == [None, 7, 8, 7] * 4
    found.clear()
    answered = await run_search_request(node.relay, SearchRequest({"connection": "7"}, limit=99), report)
    assert found == [7] * 8
    assert "connection of 4 transactions" in answered.search_warnings[SearchWarningCode.NO_CONNECTION]
