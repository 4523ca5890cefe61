"""When the listeners inherit the source's demand for TLS."""

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.relay.state.source_variables import SECURE_TRANSPORT_KEY, inherit_secure_transport


@pytest.mark.parametrize(
    ("before", "shown", "is_same_server", "stored"),
    [
        (None, "ON", False, "ON"),
        ("", "ON", True, "POSTPONED"),
        ("OFF", "ON", True, "ON"),
        ("OFF", "ON", False, "POSTPONED"),
        ("POSTPONED", "ON", True, "POSTPONED"),
        ("ON", "ON", False, "ON"),
        ("ON", "OFF", True, "OFF"),
    ],
)
def test_only_an_upgrade_or_a_failover_postpones_the_demand(before, shown, is_same_server, stored):
    known = None if before is None else ReceiverSession(variables={SECURE_TRANSPORT_KEY: before} if before else {})
    found = inherit_secure_transport({SECURE_TRANSPORT_KEY: shown}, known, is_same_server=is_same_server)
    assert found == {SECURE_TRANSPORT_KEY: stored}
