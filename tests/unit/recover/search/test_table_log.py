"""No transaction of a table is missed, however the log is cut into batches."""

from itertools import pairwise

import trio
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.search.ranges import BinlogChunk, read_table_transactions
from tests.support.changes import change, run
from tests.support.recovery.searches import found, new_file, numbers
from tests.support.relay_logs import packets_of
from tests.support.relay_node import RelayNode

OWN = QualifiedTableName("shop", "orders")


@seed(1)
@settings(max_examples=60, deadline=None)
@given(
    owns=st.lists(st.booleans(), min_size=1, max_size=12),
    between=st.sets(st.integers(0, 11)),
    anywhere=st.sets(st.integers(2, 60), max_size=3),
    skipped=st.integers(0, 3),
)
def test_table_filtered_read_returns_whole_transactions_from_the_start_position(
    owns: list[bool], between: set[int], anywhere: set[int], skipped: int
) -> None:
    node, file = RelayNode(), new_file(1, 0)
    starts = [len(file.events)]
    for number, is_own in enumerate(owns, 1):
        change(file, number, [("insert", str(OWN) if is_own else "shop.other", 1)])
        starts.append(len(file.events))
    packets = packets_of(file.events)
    cuts = {0, len(packets), *anywhere, *(at for n, at in enumerate(starts) if n in between)}
    node.session()
    for first, last in pairwise(sorted(at for at in cuts if at <= len(packets))):
        node.batch(file, packets[first:last])
    position = file.events[starts[min(skipped, len(owns))] - 1].end
    sent = bytearray()

    async def take(part: BinlogChunk) -> None:
        sent.extend(part.data)

    async def read() -> None:
        await read_table_transactions(node.relay, node.relay.state.files[0], position, [OWN], take)
        own = [number for number, is_own in enumerate(owns, 1) if is_own]
        assert numbers(await found(node.relay, tables=(OWN,), kind="insert")) == own

    trio.run(read)
    assert sent == b"".join(
        event.data
        for is_own, (first, last) in zip(owns[skipped:], pairwise(starts[skipped:]), strict=True)
        if is_own or any(first < at < last for at in cuts)
        for event in file.events[first:last]
    )


def test_table_filtered_read_keeps_statements_on_other_tables_that_may_be_views() -> None:
    node, file = RelayNode(), new_file(1, 0)
    position = file.events[-1].end
    run(file, 1, "DELETE FROM a_view")
    node.hold(file)
    sent = bytearray()

    async def take(part: BinlogChunk) -> None:
        sent.extend(part.data)

    trio.run(read_table_transactions, node.relay, node.relay.state.files[0], position, [OWN], take)
    assert b"DELETE FROM a_view" in sent
