"""`member replace NAME` that the next leader has to finish."""

from types import SimpleNamespace

import pytest

from kingbus.admin.members.changes import MemberReplacement
from kingbus.admin.members.models import ReplaceMember
from kingbus.base.pb.command_pb2 import Command, ServerConfig
from kingbus.relay.state.command import encode_command
from tests.support.admin.fakes import Pair

URL, ADMIN_URL = "http://127.0.0.1:5004", "http://127.0.0.1:6004"


@pytest.mark.parametrize("votes", [False, True])
@pytest.mark.parametrize("was_added", [False, True])
async def test_retried_member_replacement_keeps_the_role_admin_url_and_listener(votes, was_added):
    shared = Pair().shared
    node = shared.nodes[shared.leader_id]
    node.peers = SimpleNamespace(active=set, was_heard=lambda _: False)
    node.member_id = node.id
    renewal = MemberReplacement(node=node, relays=node, transport=None, states=lambda: [shared.state])
    old = await node.membership.add("n4", [URL], [ADMIN_URL], learner=not votes)
    listener = ServerConfig(member_id=old.id, address="127.0.0.1:3390")
    await node.propose(encode_command(Command(server_config=listener)))
    sent = renewal.add_member_details_to_request(ReplaceMember(name="n4")).model_dump(mode="json", exclude_unset=True)

    await node.membership.remove(old.id)
    if was_added:
        await node.membership.add("n4", [URL], [ADMIN_URL], learner=True, promote=votes)
    await renewal.replace_with_empty_node(ReplaceMember.model_validate(sent))

    new = shared.cluster.find("n4")
    assert (new.promote, new.peer_urls, new.admin_urls) == (votes, (URL,), (ADMIN_URL,))
    assert new.id != old.id
    assert shared.state.servers[new.id].address == listener.address
