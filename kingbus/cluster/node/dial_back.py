"""Verifies that a node that asks to join the cluster is reachable at the peer URL it has given.

Before adding the node, the leader connects back to that URL, and expects the token from the join request. Otherwise a
wrong address would become a member that counts towards the Raft majority but never answers. The same check
authenticates a node that replaces a removed member, before it is sent the cluster's secret key.

This module implements both sides. It must not depend on how the join request reached the leader.
"""

import json
import random
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.cluster.node.discovery import HEALTH_RPC_METHOD, PEER_QUERY_SECONDS_MAX
from kingbus.cluster.node.errors import JoiningNodeUnreachableError
from kingbus.transport.call import call_url
from kingbus.transport.connection import Dial, dial
from kingbus.transport.errors import CallRefusedError, TransportError
from kingbus.transport.security import Security
from kingbus.transport.transport import Transport

# This is the size of the random token with which a joining node identifies itself when the leader connects back to it.
# It cannot be guessed in the few seconds for which it is valid.
REACHABILITY_TOKEN_BYTES = 16


async def answer_reachability_checks(
    listener: trio.abc.Listener[trio.SocketStream],
    *,
    name: str,
    token: str,
    security: Security | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """While a node waits to be added to a cluster, answer the leader's `health` call on its peer port with the node's
    name and token. This proves that the node is reachable. Runs until cancelled.

    Without `security`, only connections without TLS are answered.
    """
    transport = Transport(member_id=0, cluster=Cluster(cluster_id=0), random=random.SystemRandom(), security=security)
    answer = json.dumps({"joining": name, "token": token}).encode()

    async def health(_caller: int, _body: bytes) -> bytes:
        return answer

    transport.register(HEALTH_RPC_METHOD, health, strangers=True)
    await transport.serve(listener, task_status=task_status)


async def dial_back(
    url: str, *, name: str, token: str, timeout_seconds: float = PEER_QUERY_SECONDS_MAX, dial: Dial = dial
) -> None:
    """Connect to the peer URL of a node that wants to join, and raise JoiningNodeUnreachableError unless that node
    answers with the expected name and token.
    """
    try:
        reply = await call_url(url, HEALTH_RPC_METHOD, timeout_seconds=timeout_seconds, dial=dial)
    except TransportError as error:
        raise JoiningNodeUnreachableError(
            f"the joining node {name} cannot be reached from here at its peer URL {url}: {error}"
        ) from error
    try:
        found = json.loads(reply.body) if reply.status == 200 else {}
        joining, theirs = found.get("joining"), found.get("token")
    except ValueError, AttributeError, RecursionError:
        joining = theirs = None
    if joining != name or theirs != token:
        raise JoiningNodeUnreachableError(
            f"the node at {url} is not the node {name} that sent the request to join the cluster"
        )


def is_replacement_member(member: Member, cluster: Cluster) -> bool:
    """Return whether `member` appears to replace an earlier member, as after `kingbus member replace NAME`: it is a
    Raft learner and has the name of a removed member.
    """
    return member.learner and member.name in cluster.removed_names


def derive_reachability_token(secret: bytes) -> str:
    """Derive the token that a new node returns when a member connects back to its peer URL, which proves that this node
    sent the request containing `secret`.

    The token is a hash of the secret, because anybody who connects to the node's peer port can read the token.
    """
    return sha256(secret).hexdigest()


async def verify_replacement_node_identity(
    cluster: Callable[[], Cluster], dial: Dial, caller: int, secret: bytes
) -> None:
    """Verify the identity of a node that replaces a removed member, by connecting back to its registered peer URL.

    Raises CallRefusedError if the calling node does not answer there, or is not a member at all.
    """
    member = cluster().get(caller)
    if member is None:
        raise CallRefusedError(403, "only for members")
    if not is_replacement_member(member, cluster()):
        return
    for url in member.peer_urls if secret else ():
        with suppress(JoiningNodeUnreachableError):
            # Allow the connection back to the calling node only half of `PEER_QUERY_SECONDS_MAX`, because that node
            # gives up on its own request after the full time.
            await dial_back(
                url,
                name=member.name,
                token=derive_reachability_token(secret),
                timeout_seconds=PEER_QUERY_SECONDS_MAX / 2,
                dial=dial,
            )
            return
    raise CallRefusedError(
        403,
        "the requesting node is not reached at its registered peer URL "
        f"{', '.join(member.peer_urls)}, so its identity cannot be verified",
    )
