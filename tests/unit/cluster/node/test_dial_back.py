"""The dial back, over real sockets: who may be added is who answers."""

from dataclasses import replace

import pytest
import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.cluster.node.dial_back import (
    answer_reachability_checks,
    derive_reachability_token,
    dial_back,
    verify_replacement_node_identity,
)
from kingbus.cluster.node.errors import JoiningNodeUnreachableError
from kingbus.transport.call import call_url
from kingbus.transport.connection import dial, open_listener
from kingbus.transport.errors import CallRefusedError
from tests.support.memory_node import loopback_cluster


async def joiner(nursery, *, name="n4", token="ab"):
    """The peer URL of a node that waits for its dial back."""
    listener = await open_listener("127.0.0.1", 0)

    async def answer(*, task_status):
        await answer_reachability_checks(listener, name=name, token=token, task_status=task_status)

    await nursery.start(answer)
    return f"http://127.0.0.1:{listener.socket.getsockname()[1]}"


async def test_join_reachability_check_passes_if_the_node_has_the_expected_name_and_token(nursery):
    """Name and token as in the request: nothing is raised, as often as it is asked."""
    url = await joiner(nursery)
    for _ in range(2):
        await dial_back(url, name="n4", token="ab")


@pytest.mark.parametrize(("name", "token"), [("n5", "ab"), ("n4", "cd"), ("n4", "")])
async def test_join_reachability_check_fails_if_the_node_has_another_name_or_token(nursery, name, token):
    """Another name or another token: somebody else answers there."""
    url = await joiner(nursery)
    with pytest.raises(JoiningNodeUnreachableError, match="that sent the request"):
        await dial_back(url, name=name, token=token)


async def test_join_reachability_check_fails_if_an_existing_member_answers_at_the_url():
    """A running member answers `health` too, but without any token."""
    async with loopback_cluster("a") as cluster:
        with pytest.raises(JoiningNodeUnreachableError, match="that sent the request"):
            await dial_back(cluster.url("a"), name="a", token="ab")


async def test_join_reachability_check_error_names_the_node_and_the_unreachable_address(nursery):
    """Refused or silent: the error names the joiner and the address, within the time given."""
    listener = await open_listener("127.0.0.1", 0)
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    with trio.fail_after(10), pytest.raises(JoiningNodeUnreachableError, match=r"n4 cannot.*no answer within"):
        await dial_back(url, name="n4", token="ab", timeout_seconds=0.2)
    await listener.aclose()
    with pytest.raises(JoiningNodeUnreachableError, match=r"n4 cannot.*127\.0\.0\.1"):
        await dial_back(url, name="n4", token="ab")


async def test_joining_node_answers_no_rpc_except_the_reachability_check(nursery):
    """It belongs to no cluster yet: every other question is unknown to it."""
    url = await joiner(nursery)
    assert (await call_url(url, "cluster", timeout_seconds=5)).status == 404
    assert (await call_url(url, "cluster-key", timeout_seconds=5)).status == 404


async def test_replacement_node_must_prove_its_identity_at_the_members_peer_url(nursery):
    """What its port shows to anybody is not enough. A member with a new name is not dialled."""
    token = derive_reachability_token(b"secret")
    member = Member(id=4, name="n4", peer_urls=(await joiner(nursery, token=token),), learner=True)
    added = Cluster(cluster_id=7, members=(member,))
    replaced = replace(added, removed_names=frozenset({"n4"}))
    await verify_replacement_node_identity(lambda: added, dial, 4, b"")
    await verify_replacement_node_identity(lambda: replaced, dial, 4, b"secret")
    for wrong in (b"", b"other", token.encode(), bytes.fromhex(token)):
        with pytest.raises(CallRefusedError, match="is not reached at"):
            await verify_replacement_node_identity(lambda: replaced, dial, 4, wrong)
