"""One server's odd value does not end the leader's checks of the others."""

from types import SimpleNamespace

import trio

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.failover.node.instance_watch import DatabaseServerMonitor
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.instances import ROLE_REPLICA, DatabaseInstance

ODD, SOUND = (DatabaseInstance(address=at, role=ROLE_REPLICA) for at in ("odd:1", "sound:1"))


async def test_other_servers_are_still_checked(autojump_clock):
    checked = []

    async def check(login, _names):
        if login.address == ODD.address:
            raise ValueError("Value out of range")
        await trio.sleep(1)
        checked.append(login.address)

    async def rank(_logins, _context):
        return [PromotionAssessment(verdict="ready", version="8.4.0")]

    records = SimpleNamespace(list_recorded_servers=lambda: [ODD, SOUND], choice=lambda _: SourceChoice())
    watch = DatabaseServerMonitor(
        relay=SimpleNamespace(state=SimpleNamespace(source_config=None, choice=None)),
        receiver=SimpleNamespace(records=records, candidates=SimpleNamespace(rank_failover_candidates=rank)),
        identity=SimpleNamespace(server_uuid_of=lambda _: "relay", server_id_of=lambda _: 9),
        suspects=SimpleNamespace(check_server_for_row_loss=check),
        clock=trio.current_time,
    )
    await watch.record_server_settings([ODD.address, SOUND.address])
    await watch.compare_all_server_histories()
    assert checked == [SOUND.address] * 2
