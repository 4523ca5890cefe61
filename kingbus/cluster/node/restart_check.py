"""Asks the other members, before a node restarts from its log, whether its directory is a copy.

A copy is a clone if the member runs elsewhere, and otherwise stale if it lacks entries. The advice differs: nobody must
restore or replace a member that is running well.
"""

import random
from contextlib import suppress

import trio

from kingbus.base.membership.member import Member
from kingbus.cluster.node.bootstrap import BootstrapResult, ClusterInfoFetcher, fetch_cluster_info_from_members
from kingbus.cluster.node.discovery import (
    HEALTH_RPC_METHOD,
    PEER_QUERY_SECONDS_MAX,
    fetch_cluster_info,
)
from kingbus.cluster.node.errors import StaleDataDirectoryError
from kingbus.raft.types import HardState
from kingbus.transport.call import call_url, stranger_hello
from kingbus.transport.clones import list_witnesses
from kingbus.transport.connection import Dial
from kingbus.transport.errors import CloneError, HelloRefusedError, TransportError
from kingbus.transport.hello import Refusal, logs_differ


def draw_process_id(generator: random.Random) -> int:
    return 1 + generator.getrandbits(63)


async def check_restart(
    prepared: BootstrapResult,
    hard_state: HardState,
    last_index: int,
    *,
    process_id: int,
    ask: ClusterInfoFetcher,
    dial: Dial,
) -> None:
    """Raise CloneError or StaleDataDirectoryError if this node must not start. `dial` shows the member's certificate.

    If the members disagree about another process, a node with a complete log starts, and the transport decides.
    """
    cluster, own = prepared.cluster, prepared.cluster.get(prepared.identity.member_id)
    stale: StaleDataDirectoryError | None = None
    displaced: dict[Member, bool] = {}

    async def ask_witness(witness: Member, url: str) -> None:
        with suppress(TransportError):
            displaced[witness] = await _is_displaced(prepared, witness.id, url, process_id, dial)

    async with trio.open_nursery() as nursery:
        peers = {each.id for each in cluster} - {prepared.identity.member_id}
        witnesses = list_witnesses(prepared.identity.member_id, voters=cluster.voters, peers=peers)
        for member in cluster:
            for url in member.peer_urls if member.id in witnesses else ():
                nursery.start_soon(ask_witness, member, url)
        try:
            await require_acked_entries_in_log(prepared, hard_state, last_index, ask=ask)
        except StaleDataDirectoryError as error:
            stale = error
    tellers = sorted(member.name for member, says_so in displaced.items() if says_so)
    if own is not None and tellers and (stale is not None or all(displaced.values())):
        raise CloneError(name=own.name, urls=own.peer_urls, teller=tellers[0])
    if stale is not None:
        raise stale


async def _is_displaced(prepared: BootstrapResult, witness_id: int, url: str, process_id: int, dial: Dial) -> bool:
    """Ask one member. A refusal must be repeated, which also makes that member report the clone."""
    hello, identity = stranger_hello(), prepared.identity
    hello.cluster_id, hello.log_id = identity.cluster_id, identity.log_id
    hello.sender, hello.receiver = identity.member_id, witness_id
    hello.process_id, hello.is_starting = process_id, True
    # A member that has missed this one's move must not take it for a clone of the process at the former address.
    if (own := prepared.cluster.get(identity.member_id)) is not None:
        hello.members_index = prepared.cluster.index
        hello.peer_urls.extend(own.peer_urls)
    for hello.was_displaced in (False, True):
        try:
            await call_url(url, HEALTH_RPC_METHOD, timeout_seconds=PEER_QUERY_SECONDS_MAX, hello=hello, dial=dial)
        except HelloRefusedError as error:
            if error.code != Refusal.DISPLACED:
                raise
        else:
            return False
    return True


async def require_acked_entries_in_log(
    prepared: BootstrapResult, hard_state: HardState, last_index: int, *, ask: ClusterInfoFetcher = fetch_cluster_info
) -> None:
    """At a restart, raise StaleDataDirectoryError if this node's Raft log lacks entries that the node acknowledged
    earlier, as after restoring an old copy of the data directory.

    The check asks the other members, because current and former leaders remember acknowledgements until they restart.
    If no member answers, the check passes.
    """
    own = prepared.identity.member_id
    urls = [url for m in prepared.cluster if m.id != own for url in m.peer_urls]
    for url, answer in (await fetch_cluster_info_from_members(urls, ask)).items():
        if answer.cluster.cluster_id != prepared.identity.cluster_id:
            continue
        if logs_differ(answer.log_id, prepared.identity.log_id):
            continue
        known = answer.acknowledged.get(own, (0, 0))
        if (hard_state.term, last_index) < known:
            term, index = known
            raise StaleDataDirectoryError(
                f"Raft entries are missing: the log here ends in term {hard_state.term} at index {last_index}, but "
                f"this member has acknowledged index {index} in term {term} to the member at {url}"
            )
