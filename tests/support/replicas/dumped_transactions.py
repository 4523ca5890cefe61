"""The transactions that a dump should and does contain."""

from hypothesis import strategies as st

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.relay_feed import Feed
from tests.support.relay_logs import UUID_A, UUID_B
from tests.support.relay_node import Replica

FILE_EVENTS = {3, 4, 15, 35}


def transactions_in(replica: Replica) -> list[bytes]:
    """Events of transactions only, in the order they came."""
    return [event for event in replica.stored if event[4] not in FILE_EVENTS]


def missing(feed: Feed, known: GtidSet, count: int | None = None) -> list[bytes]:
    """What a replica with that set lacks, of the first `count` transactions."""
    return [
        event.data
        for transaction in feed.visible_transactions()[:count]
        if transaction[0].gtid and not known.contains_gtid(*transaction[0].gtid)
        for event in transaction
    ]


def some_of(feed: Feed, data: st.DataObject) -> GtidSet:
    """A set such as a replica may have: part of what is executed, and things of its own."""
    known = GtidSet()
    for transaction in feed.visible_transactions():
        if data.draw(st.booleans()):
            gtid = transaction[0].gtid
            assert gtid is not None
            known.add(*gtid, gtid[2])
    sources = {bytes.fromhex(text.replace("-", "")) for text in feed.node.relay.state.source_uuids}
    for uuid in {UUID_A, UUID_B, bytes(range(16))} - sources:
        known.add(uuid, "", data.draw(st.integers(1, 3)), 4)
    return known
