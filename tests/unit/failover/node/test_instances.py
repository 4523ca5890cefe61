"""The rows of `kingbus instance list`."""

import pytest

from kingbus.base.pb.command_pb2 import ServerRecord
from kingbus.failover.fitness import assess_promotion_fitness
from kingbus.failover.node.instances import _build_instance_reply
from kingbus.relay.state.instances import DatabaseInstance


@pytest.mark.parametrize(("is_managed", "rebuild"), [(False, "instance seed"), (True, "from a new dump")])
def test_a_hint_that_offers_a_rebuild_is_marked_as_one(is_managed: bool, rebuild: str) -> None:
    entry = DatabaseInstance(address="db2:3306", may_promote=True, suspect="its rows differ")
    row = _build_instance_reply(
        entry,
        ServerRecord(),
        assess_promotion_fitness(entry, None, None, ours=frozenset()),
        "",
        server_id=2,
        is_approved=True,
        is_replicating=True,
        unknown_to_proxies=0,
        is_managed=is_managed,
        is_by_position=False,
    )
    assert rebuild in row.hint
    assert row.hint_erases
