"""Members with certificates that talk to each other."""

import random
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import MappingProxyType

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.security.authority import MEMBER_ORGANIZATIONAL_UNIT, MemberCertificateIdentity
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.raft.types import Entry, Message, MessageType
from kingbus.transport.connection import open_listener
from kingbus.transport.peer import SilentEvents, Timings
from kingbus.transport.transport import Transport
from tests.support.memory_node import eventually

KEY = ClusterKeyring.from_key_bytes(b"k" * 32)
OTHER_KEY = ClusterKeyring.from_key_bytes(b"o" * 32)
TIMINGS = Timings(dial=2, hello=3, read=2, write=2, probe=0.1, back_off_max=0.1)


class Heard(SilentEvents):
    def __init__(self):
        self.messages = []

    def receive(self, messages):
        self.messages += messages


class Member:
    """One member's transport. `is_required` and `newcomers` are what its log says."""

    def __init__(self, name, cluster, listener, secret, files=None):
        self.name = name
        self.is_required = False
        self.newcomers = set()
        self.id = cluster.named(name).id
        self.url = cluster.named(name).peer_urls[0]
        self.heard = Heard()
        self.secret = secret
        security = None
        if secret != "plain":
            identity = MemberCertificateIdentity(
                cluster_id=cluster.cluster_id, member_id=self.id, role=MEMBER_ORGANIZATIONAL_UNIT
            )
            security = PeerTlsConnector(
                identity,
                secret=lambda: self.secret,
                is_required=lambda: self.is_required,
                newcomers=lambda: self.newcomers,
                files=files,
            )
        self.dial = security.dial if security is not None else None
        self.transport = Transport(
            member_id=self.id, cluster=cluster, random=random.Random(name), timings=TIMINGS, security=security
        )
        self.transport.attach(self.heard)
        self.listener = listener

    async def require(self, *newcomers):
        """Let nobody in without a certificate; `newcomers` may ask for the key."""
        self.is_required, self.newcomers = True, {each.id for each in newcomers}
        self.transport.renew()
        await eventually(lambda: not self.transport._unproven)

    async def live(self, *, task_status):
        async with trio.open_nursery() as nursery:
            await nursery.start(self.transport.run)
            await nursery.start(self.transport.serve, self.listener)
            task_status.started()


async def relay(port, seen, client):
    """Pass a connection on, and keep what it carries."""
    server = await trio.open_tcp_stream("127.0.0.1", port)

    async def pump(one, other):
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async for data in one:
                seen.append(bytes(data))
                await other.send_all(data)
            await other.send_eof()

    async with client, server, trio.open_nursery() as nursery:
        nursery.start_soon(pump, client, server)
        nursery.start_soon(pump, server, client)


@asynccontextmanager
async def members(*, recorded=False, files=MappingProxyType({}), **secrets):
    """A member for each name, with its cluster key: None if it has none yet, "plain" for one that knows no TLS. `files`
    are the operator's, by name. If `recorded`, they reach each other through proxies that keep all bytes.
    """
    listeners = {name: await open_listener("127.0.0.1", 0) for name in secrets}
    ports = {name: each.socket.getsockname()[1] for name, each in listeners.items()}
    seen = {name: [] for name in secrets}
    proxies = {}
    if recorded:
        for name, port in ports.items():
            proxies[name] = await open_listener("127.0.0.1", 0), partial(relay, port, seen[name])
        ports = {name: each.socket.getsockname()[1] for name, (each, _) in proxies.items()}
    cluster = Cluster.initial([(name, [f"http://127.0.0.1:{ports[name]}"]) for name in secrets])
    made = [Member(name, cluster, listeners[name], secret, files.get(name)) for name, secret in secrets.items()]
    async with trio.open_nursery() as nursery:
        for listener, handler in proxies.values():
            nursery.start_soon(trio.serve_listeners, handler, [listener])
        for each in made:
            each.seen = seen[each.name]
            await nursery.start(each.live)
        yield cluster, *made
        nursery.cancel_scope.cancel()


def append(sender, receiver, size):
    return Message(MessageType.APP, receiver.id, sender.id, entries=[Entry(1, 1, data=b"row " * (size // 4))])


async def exchange(a, b):
    """A large message each way; like Raft, again if a connection that was closed took it along."""
    for sender, receiver in ((a, b), (b, a)):
        sent, dropped = append(sender, receiver, 5 << 20), -1

        def came(sender=sender, receiver=receiver, sent=sent):
            nonlocal dropped
            if (now := sender.transport.facts(receiver.id).dropped) != dropped:
                dropped = now
                sender.transport.send([sent])
            return receiver.heard.messages

        await eventually(came)
        assert receiver.heard.messages[0] == sent


async def echo(caller, body):
    return f"{caller:x} ".encode() + body
