"""Giving up what a source lost, as a request of the admin API."""

from dataclasses import replace

from kingbus.base.pb.command_pb2 import Command, HistoryDiffers, ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.admin.failover import ACCEPT_GAP, FIRST, A, started
from tests.support.admin.fakes import Pair


async def test_accept_gap_is_refused_until_the_restored_source_is_ahead_of_the_relay() -> None:
    """Exactly the set that was told; before that nothing tells old rows from new ones."""
    pair = Pair()
    browser = await started(pair)
    shared = pair.shared

    def apply(command: Command) -> None:
        shared.index += 1
        assert shared.state.apply(shared.index, command).is_accepted

    apply(Command(receiver_session=ReceiverSession(epoch=1, source_uuid=A)))
    lost = GtidSet.parse(f"{A}:6-9")
    told = HistoryDiffers(source_uuid=A, source_address=FIRST, lost=lost.encode())
    apply(Command(history_differs=told))
    shared.state.names_used.add("bin.000001", 1)
    shared.state.executed = GtidSet.parse(f"{A}:1-9")
    info = replace(pair.n1.receiver.info, server_uuid=A, gtid_purged=GtidSet())

    pair.n1.receiver.info = replace(info, gtid_executed=GtidSet.parse(f"{A}:1-7"))
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"})
    assert (status, "is not ahead of the relay yet" in message) == (409, True)

    pair.n1.receiver.info = replace(info, gtid_executed=GtidSet.parse(f"{A}:1-12"))
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-8"})
    assert (status, f"lost is {A}:6-9" in message) == (409, True)
    assert await browser.data("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"}) == ""
    assert shared.state.accepted_gap == GtidSet.parse(f"{A}:10-12")
    assert not shared.state.differing
