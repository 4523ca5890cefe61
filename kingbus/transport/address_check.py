"""Checks that a process which connects as a member is the one that answers at that member's address.

The check dials the address, and never looks at where the connection came from, so NAT and wildcard addresses play no
part. clones.py has the rules that follow from it.
"""

from dataclasses import replace
from typing import Final

import trio

from kingbus.base.pb import peer_pb2
from kingbus.transport.call import greet
from kingbus.transport.clones import CloneSighting
from kingbus.transport.connection import LINK_ERRORS
from kingbus.transport.errors import HelloRefusedError
from kingbus.transport.hello import Lane, Refusal, Verdict
from kingbus.transport.peer import Link, Peer

_SHARE_OF_HANDSHAKE: Final = 0.8
"""The part of a handshake's time that the check may take, so that the sender still gets the reason for a refusal."""


async def check_address(peer: Peer, hello: peer_pb2.Hello, verdict: Verdict, link: Link, *, host: str) -> Verdict:
    """Return `verdict` if the sender of `hello` answers at the peer's address, and otherwise a refusal.

    The recorded address comes first. One that the sender claims, or a former one, counts only while no other process
    of the member answers there. `host` is where the sender connects from.
    """
    if hello.process_id == peer.process_id:
        return verdict
    recorded, failure = peer.recorded_urls, "no answer"
    own = verdict.peer_urls or recorded
    found: dict[str, int] = {}

    async def ask(url: str) -> None:
        nonlocal failure
        try:
            found[url] = await _ask_process_id(url, peer.id, link)
        except LINK_ERRORS as error:
            # A process may refuse this node, for its certificate for instance, until it has sent it the log.
            if isinstance(error, HelloRefusedError) and error.process_id == hello.process_id != 0:
                found[url] = error.process_id
            elif url in own:
                failure = str(error) or failure
        if url in recorded and found.get(url) == hello.process_id:
            nursery.cancel_scope.cancel()

    with trio.move_on_after(link.timings.hello * _SHARE_OF_HANDSHAKE):
        async with trio.open_nursery() as nursery:
            for url in dict.fromkeys((*own, *peer.addresses)):
                nursery.start_soon(ask, url)
    if hello.process_id == peer.process_id:
        return verdict
    # What answers at any other address proves nothing against the sender.
    telling = [url for url in found if found[url] == hello.process_id or url in recorded or url in own]
    if not telling or recorded != peer.recorded_urls:
        reason = f"the member does not reach this node at {', '.join(own)}: {failure}"
        return replace(verdict, code=Refusal.UNREACHED, reason=reason)
    url = min(telling, key=lambda each: (each not in recorded, found[each] != hello.process_id, each))
    if found[url] == hello.process_id or url in recorded:
        peer.confirm(found[url], url)
    if found[url] == hello.process_id:
        return verdict
    if url not in own:
        # The sender may really have moved while this node was away, so it is not displaced.
        reason = f"the member knows {peer.name} at {url}, and waits until the other process there is stopped"
        return replace(verdict, code=Refusal.UNREACHED, reason=reason)
    # A first hello may be the last word of a process that has been restarted since.
    if hello.was_displaced:
        now = trio.current_time()
        peer.facts.clone = CloneSighting.after(peer.facts.clone, process_id=hello.process_id, host=host, now=now)
    return replace(verdict, code=Refusal.DISPLACED, reason=f"another process answers as {peer.name} at {url}")


async def _ask_process_id(url: str, member_id: int, link: Link) -> int:
    connection = await link.dial(url, timeout_seconds=link.timings.dial, ssl_context=link.ssl_context)
    try:
        return (await greet(connection, link.hello(member_id, Lane.CALL), link.timings.hello)).process_id
    finally:
        await connection.aclose()
