"""Members that talk over real loopback sockets."""

import ipaddress
import logging
import random
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import trio
import trio.testing
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from kingbus.base import metrics
from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.member import Member
from kingbus.base.pb import peer_pb2
from kingbus.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from kingbus.transport.call import call_url, greet, stranger_hello
from kingbus.transport.codec import HELLO_LIMITS, PROTOCOL, FrameBuffer, FrameType, encode_frame, encode_message
from kingbus.transport.connection import dial, open_listener
from kingbus.transport.errors import AddressInUseError, CallRefusedError, HelloRefusedError, PeerUnreachableError
from kingbus.transport.hello import Lane, OldestPeer, Refusal, Verdict, judge
from kingbus.transport.kept_connections import CONNECTIONS_MAX
from kingbus.transport.peer import Timings
from kingbus.transport.queues import APPEND_LANE_TYPES, LaneQueue, coalesce, message_bytes
from kingbus.transport.transport import Transport
from tests.support.memory_node import eventually
from tests.support.processes import free_port

TIMINGS = Timings(dial=5, probe=0.1, back_off_max=0.1)


class Events:
    """What a node would hear."""

    def __init__(self):
        self.messages = []
        self.unreachable = []
        self.snapshots = []
        self.removed_by = []
        self.room = trio.Event()
        self.room.set()

    def receive(self, messages):
        self.messages += messages

    async def wait_room(self):
        await self.room.wait()

    def report_unreachable(self, member_id):
        self.unreachable.append(member_id)

    def report_snapshot(self, member_id, *, ok):
        self.snapshots.append((member_id, ok))

    def removed_by_peer(self, member_id):
        self.removed_by.append(member_id)


class Side:
    """One member's transport and what it heard."""

    def __init__(self, transport, events, listener):
        self.transport = transport
        self.events = events
        self.listener = listener
        self.scope = trio.CancelScope()

    async def live(self, *, task_status):
        with self.scope:
            async with trio.open_nursery() as nursery:
                await nursery.start(self.transport.run)
                await nursery.start(self.transport.serve, self.listener)
                task_status.started()

    @property
    def url(self):
        host, port = self.listener.socket.getsockname()
        return f"http://{host}:{port}"


@asynccontextmanager
async def members(*names, timings=TIMINGS, wall_ns=None, scheme="http", client=None, server=None, dials=None):
    """A running transport for each name, all of one cluster."""
    listeners = {name: await open_listener("127.0.0.1", 0) for name in names}
    ports = {name: listener.socket.getsockname()[1] for name, listener in listeners.items()}
    cluster = Cluster.initial([(name, [f"{scheme}://127.0.0.1:{ports[name]}"]) for name in names])
    sides = {}
    async with trio.open_nursery() as nursery:
        for name in names:
            events = Events()
            transport = Transport(
                member_id=cluster.named(name).id,
                cluster=cluster,
                random=random.Random(name),
                timings=timings,
                client_ssl=client,
                server_ssl=server,
                dial=(dials or {}).get(name, dial),
                **({"wall_ns": wall_ns[name]} if wall_ns else {}),
            )
            transport.attach(events)
            sides[name] = Side(transport, events, listeners[name])
            await nursery.start(sides[name].live)
        try:
            yield cluster, *sides.values()
        finally:
            nursery.cancel_scope.cancel()


def heartbeat(sender, receiver, term=1):
    return Message(MessageType.HEARTBEAT, receiver, sender, term=term)


def append(sender, receiver, size, index=0):
    return Message(MessageType.APP, receiver, sender, index=index, entries=[Entry(1, index + 1, data=b"x" * size)])


async def test_raft_messages_arrive_in_order_on_both_peer_connections():
    """Small and large messages reach the other member's node, each lane in its order."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        sent = [append(ida, idb, 1 << 20, index) for index in range(5)]
        a.transport.send([*sent, heartbeat(ida, idb, 7)])
        await eventually(lambda: len(b.events.messages) == 6)

        found = b.events.messages
        assert [m for m in found if m.type is MessageType.APP] == sent
        assert [m.term for m in found if m.type is MessageType.HEARTBEAT] == [7]
        assert b.transport.facts(ida).last_contact is not None


async def test_a_huge_append_does_not_delay_a_heartbeat():
    """While the other side does not read appends, heartbeats pass, and nobody waits for room."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.events.room = trio.Event()
        a.transport.send([append(ida, idb, 16 << 20, index) for index in range(2)])
        await eventually(lambda: b.events.messages)
        a.transport.send([heartbeat(ida, idb)])
        await eventually(lambda: any(m.type is MessageType.HEARTBEAT for m in b.events.messages))

        assert len(b.events.messages) == 2
        b.events.room.set()
        await eventually(lambda: len(b.events.messages) == 3)


async def test_full_send_queue_drops_messages_and_reports_the_peer_unreachable():
    """Beyond the queue's bytes messages are dropped at once, counted, and reported unreachable."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.events.room = trio.Event()
        a.transport.send([append(ida, idb, 16 << 20, index) for index in range(10)])

        assert a.transport.facts(idb).dropped >= 5
        assert a.events.unreachable.count(idb) == a.transport.facts(idb).dropped


async def test_failed_send_reports_the_peer_as_unreachable_and_later_sends_recover():
    """What cannot be sent is reported, a snapshot with its fate; later messages arrive again."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        b.scope.cancel()
        await eventually(lambda: not a.transport.facts(idb).connected)
        # Whatever the kernel had taken may be lost: the core must probe again.
        await eventually(lambda: a.events.unreachable)
        a.events.unreachable.clear()
        snapshot = Message(MessageType.SNAP, idb, ida, snapshot=Snapshot(5, 1, ConfState((ida, idb))))
        a.transport.send([snapshot, append(ida, idb, 10)])
        await eventually(lambda: a.events.snapshots and a.events.unreachable)

        assert a.events.snapshots == [(idb, False)]
        assert set(a.events.unreachable) == {idb}


async def test_peer_is_down_only_when_it_refuses_connections_and_has_none_open():
    """It is down once nobody listens there and none of its connections is left."""

    async def refused(url, **_):
        raise PeerUnreachableError(f"{url}: refused", is_down=True)

    async with members("a", "b", dials={"a": refused}) as (cluster, a, b):
        idb = cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).last_accepted is not None)
        await eventually(lambda: "refused" in a.transport.facts(idb).last_error)
        assert not a.transport.facts(idb).is_down

        b.scope.cancel()
        await eventually(lambda: a.transport.facts(idb).is_down)


async def test_snapshot_result_is_not_reported_at_the_time_of_sending():
    """Only its receiver can say that it arrived; that the connection broke is said."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        snapshot = Message(MessageType.SNAP, idb, ida, snapshot=Snapshot(5, 1, ConfState((ida, idb)), b"x" * 9))
        a.transport.send([snapshot])
        await eventually(lambda: b.events.messages)

        assert b.events.messages == [snapshot]
        assert a.events.snapshots == []
        b.scope.cancel()
        await eventually(lambda: idb in a.events.unreachable)


async def test_snapshot_sent_to_an_unknown_member_is_reported_as_failed():
    """No message to an unknown member is an error; a snapshot's fate is told even then."""
    async with members("a", "b") as (cluster, a, _):
        ida = cluster.named("a").id
        a.transport.send([heartbeat(ida, 99), Message(MessageType.SNAP, 99, ida, snapshot=Snapshot(5, 1))])

        assert a.events.snapshots == [(99, False)]


async def test_link_probe_measures_round_trip_time_and_clock_offset():
    """Round trip and clock difference are known soon, with their signs right."""
    ahead = {"a": lambda: 10**18, "b": lambda: 10**18 + 5 * 10**9}
    async with members("a", "b", wall_ns=ahead) as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        both = a.transport.facts(idb), b.transport.facts(ida)
        # These clocks stand still, so a slow probe adds half its round trip to the difference.
        await eventually(lambda: all((each.rtt_seconds or 1) < 1 for each in both))

        assert a.transport.facts(idb).clock_difference_seconds == pytest.approx(5, abs=0.5)
        assert b.transport.facts(ida).clock_difference_seconds == pytest.approx(-5, abs=0.5)
        assert 0 < a.transport.facts(idb).rtt_seconds < 1


async def test_probes_keep_idle_peer_connections_open_past_the_read_timeout():
    """Probes alone keep a link alive for longer than the read timeout."""
    timings = replace(TIMINGS, read=2.0, probe=0.1)
    async with members("a", "b", timings=timings) as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        since = a.transport.facts(idb).connected_since
        last = trio.current_time() + 4.5
        await eventually(lambda: b.transport.facts(ida).last_contact > last)

        assert a.transport.facts(idb).connected_since == since


async def test_silent_peer_connection_is_closed_after_the_read_timeout():
    """Who greets and then says nothing is cut off after the read timeout."""
    async with members("a", "b", timings=replace(TIMINGS, read=0.1)) as (cluster, a, _):
        connection = await dial(a.url, timeout_seconds=1)
        await greet(connection, hello_of(cluster, "b", "a"), 1)
        with trio.fail_after(5):
            assert await connection.receive_into(memoryview(bytearray(10))) == 0
        await connection.aclose()


def hello_of(cluster, from_, to, /, **changes):
    fields = {
        "protocol": PROTOCOL,
        "cluster_id": cluster.cluster_id,
        "sender": cluster.named(from_).id,
        "receiver": cluster.named(to).id,
        "lane": Lane.URGENT.value,
        "members_index": cluster.index,
    }
    return peer_pb2.Hello(**(fields | changes))


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"protocol": 99}, Refusal.VERSION),
        ({"cluster_id": 5}, Refusal.CLUSTER),
        ({"cluster_id": 0}, Refusal.CLUSTER),
        ({"receiver": 5}, Refusal.RECEIVER),
        ({"receiver": 0}, Refusal.RECEIVER),
        ({"sender": 5}, Refusal.UNKNOWN),
        ({"sender": 5, "members_index": 9}, Refusal.UNKNOWN),
        ({"sender": 5, "members_index": 9, "peer_urls": ["http://0.0.0.0:1"]}, Refusal.UNKNOWN),
        ({"lane": "bulk"}, Refusal.MALFORMED),
        ({"lane": "call", "cluster_id": 5}, Refusal.CLUSTER),
        ({"lane": "call", "receiver": 5}, Refusal.RECEIVER),
    ],
)
async def test_mismatched_peer_handshake_is_refused_with_a_code_and_a_reason(changes, code):
    """Over a real connection each mismatch is refused with its own code and a sentence."""
    async with members("a", "b") as (cluster, a, _):
        connection = await dial(a.url, timeout_seconds=1)
        with pytest.raises(HelloRefusedError) as caught:
            await greet(connection, hello_of(cluster, "b", "a", **changes), 1)
        await connection.aclose()

        assert caught.value.code == code
        assert len(str(caught.value)) > 30


async def test_removed_member_is_disconnected_and_told_of_its_removal():
    """Its connections are cut, its next hello is refused, and its node is told who said so."""
    async with members("a", "b") as (cluster, a, b):
        idb = cluster.named("b").id
        await eventually(lambda: b.transport.facts(cluster.named("a").id).connected)
        removal = MemberChange(kind=ChangeKind.REMOVE, member=cluster.named("b"))
        a.transport.set_cluster(cluster.apply(1, removal))
        await eventually(lambda: b.events.removed_by)
        await eventually(lambda: b'peer_connected{peer="b"}' not in metrics.render_prometheus_text())

        assert set(b.events.removed_by) == {cluster.named("a").id}
        assert a.transport.facts(idb) is None


async def test_unknown_peer_is_accepted_if_its_handshake_shows_a_newer_membership():
    """Who was added since, as its hello proves, is heard and answered although unknown here."""
    async with members("a", "b") as (cluster, a, b):
        # a does not know b yet: it goes by an older membership, of itself alone.
        ida, idb = cluster.named("a").id, cluster.named("b").id
        alone = replace(cluster, index=1, members=(cluster.named("a"),))
        newer = replace(cluster, index=5)
        a.transport.set_cluster(alone)
        assert a.transport.facts(idb) is None
        # b dials anew, so that its hello tells of the newer membership.
        b.transport.set_cluster(replace(newer, index=4, members=(cluster.named("b"),)))
        b.transport.set_cluster(newer)
        await eventually(lambda: a.transport.facts(idb) is not None)
        a.transport.send([heartbeat(ida, idb)])
        await eventually(lambda: b.events.messages)

        # Once the membership is known here that the hello spoke of, it decides.
        a.transport.set_cluster(replace(alone, index=5))
        assert a.transport.facts(idb) is None


def test_removed_member_id_from_another_cluster_gets_a_cluster_mismatch_error():
    """A removed id of another cluster hears of the mismatch, not that it was removed."""
    cluster = Cluster(cluster_id=7, index=5, removed=frozenset({9}))
    hello = peer_pb2.Hello(protocol=PROTOCOL, cluster_id=8, sender=9, receiver=1, lane="urgent")

    assert judge(hello, member_id=1, cluster=cluster).code == Refusal.CLUSTER
    hello.cluster_id = 7
    assert judge(hello, member_id=1, cluster=cluster).code == Refusal.REMOVED


@pytest.mark.parametrize(
    ("command_version", "version", "is_refused"),
    [
        (3, "0.1.0", True),
        (19, "0.8.0+g2f50575a", True),
        (20, "0.9.0", False),
        (0, "0.8.0+g2f50575a", True),
        (0, "0.9.0+src1a2b3c4d", False),
        (0, "0.10.0", False),
        (0, "", False),
    ],
)
def test_a_node_of_an_old_release_is_refused_with_the_steps_to_upgrade(command_version, version, is_refused):
    """A node that joins sends no command version."""
    hello = peer_pb2.Hello(protocol=PROTOCOL, lane="call", command_version=command_version, version=version)
    cluster, oldest = Cluster(cluster_id=7), OldestPeer(command_version=20, release="0.9.0")

    verdict = judge(hello, member_id=1, cluster=cluster, oldest=oldest)

    assert verdict.code == (Refusal.VERSION if is_refused else "")
    assert ("stop all nodes, upgrade them, and start them" in verdict.reason) == is_refused
    assert judge(hello, member_id=1, cluster=cluster).accepted


@pytest.mark.parametrize(("own", "theirs"), [(0, 0), (0, 3), (3, 0), (3, 3), (3, 4)])
def test_only_two_known_and_different_log_ids_are_a_mismatch(own, theirs):
    """The mismatch comes first: a removal in another log must not end the sender."""
    cluster = Cluster(cluster_id=7, index=5, removed=frozenset({9}))
    hello = peer_pb2.Hello(protocol=PROTOCOL, cluster_id=7, sender=9, receiver=1, lane="urgent", log_id=theirs)

    code = judge(hello, member_id=1, cluster=cluster, log_id=own).code
    assert code == (Refusal.CLUSTER if theirs == 4 else Refusal.REMOVED)


async def test_member_that_learns_its_log_id_late_disconnects_another_log():
    """Both directions are closed, and open again as soon as the ids agree."""
    async with members("a", "b") as (cluster, a, b):
        links = a.transport.facts(cluster.named("b").id), b.transport.facts(cluster.named("a").id)
        log_ids = {"a": 3, "b": 4}
        a.transport.identify_log(lambda: log_ids["a"])
        await eventually(lambda: all(each.connected for each in links))
        since = links[0].connected_since
        a.transport.renew()
        await eventually(lambda: links[0].connected_since != since and all(each.connected for each in links))

        b.transport.identify_log(lambda: log_ids["b"])

        def are_refused():
            b.transport.disconnect_other_logs()
            return all("the logs differ" in each.last_error and not each.connected for each in links)

        await eventually(are_refused)
        log_ids["a"] = 4
        await eventually(lambda: all(each.connected for each in links))


async def test_connections_to_a_node_that_has_not_yet_joined_log_no_warning(caplog):
    """They know it before it knows them: every join begins like this."""
    newcomer = Transport(member_id=7, cluster=Cluster(cluster_id=0), random=random.Random(7), timings=TIMINGS)
    events = Events()
    newcomer.attach(events)
    side = Side(newcomer, events, await open_listener("127.0.0.1", 0))
    async with members("a", "b") as (cluster, _, _), trio.open_nursery() as nursery:
        await nursery.start(side.live)
        connection = await dial(side.url, timeout_seconds=1)
        with pytest.raises(HelloRefusedError, match="in no cluster yet"):
            await greet(connection, hello_of(cluster, "a", "b", receiver=7), 1)
        await connection.aclose()
        side.scope.cancel()
    assert not [each for each in caplog.records if "peer refused" in each.message]


async def send_raw(url, data):
    """Send bytes to the peer port; what comes back until it closes."""
    connection = await dial(url, timeout_seconds=1)
    received = bytearray()
    space = bytearray(4096)
    try:
        await connection.send([data], stall_seconds=1)
        with trio.fail_after(5):
            while count := await connection.receive_into(memoryview(space)):
                received += space[:count]
    except OSError:
        pass  # a reset is as good as an end
    finally:
        await connection.aclose()
    return bytes(received)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        bytes(range(256)) * 300,
        encode_frame(FrameType.HELLO, stranger_hello())[:-3],
        encode_frame(FrameType.HELLO, stranger_hello()) * 2,
        encode_frame(FrameType.CALL, peer_pb2.Call(method="cluster")),
        b"".join(encode_message(heartbeat(1, 2))),
        b"",
    ],
)
async def test_garbage_on_the_peer_port_closes_only_that_connection(data, caplog):
    """A bad connection is closed without an answer, with one line at most; members go on."""
    # A connection that is given up before it is read gets no line.
    timings = TIMINGS if data.startswith(b"GET") else replace(TIMINGS, hello=0.3)
    async with members("a", "b", timings=timings) as (cluster, a, b):
        answer = await send_raw(b.url, data)
        assert answer == b""
        lines = [each for each in caplog.records if "peer connection closed" in each.message]
        assert len(lines) <= 1
        if data.startswith(b"GET"):
            assert "HTTP client" in lines[0].message

        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        a.transport.send([heartbeat(ida, idb)])
        await eventually(lambda: b.events.messages)


@pytest.mark.parametrize("forged", ["sender", "receiver", "garbage"])
async def test_a_member_that_forges_messages_is_disconnected(forged):
    """After an honest hello, messages of or for somebody else, or garbage, end the connection."""
    async with members("a", "b") as (cluster, a, _):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        data = {
            "sender": b"".join(encode_message(heartbeat(ida, ida))),
            "receiver": b"".join(encode_message(heartbeat(idb, idb))),
            "garbage": b"\xff" * 100,
        }[forged]
        connection = await dial(a.url, timeout_seconds=1)
        await greet(connection, hello_of(cluster, "b", "a"), 1)
        await connection.send([data], stall_seconds=1)
        try:
            with trio.fail_after(5):
                assert await connection.receive_into(memoryview(bytearray(10))) == 0
        except OSError:
            pass
        await connection.aclose()
        assert not a.events.messages


async def test_read_index_forwarded_by_a_former_leader_does_not_close_the_peer_connection():
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.transport.send([Message(MessageType.READ_INDEX, ida, from_=each) for each in (7, idb)])
        await eventually(lambda: a.events.messages)
        assert [each.from_ for each in a.events.messages] == [idb]


async def echo(caller, body):
    if body == b"refuse":
        raise CallRefusedError(409, "not now")
    if body == b"break":
        raise ZeroDivisionError
    if body == b"too much":
        return b"x" * (2 << 20)
    return f"{caller:x} ".encode() + body


async def test_rpc_by_member_id_or_url_reaches_the_registered_handler():
    """A member's call, by id or URL, reaches the handler with its id; errors have a status."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.transport.register("echo", echo)
        by_id = await a.transport.call(idb, "echo", b"x" * 1000)
        by_url = await a.transport.call(b.url, "echo", b"y", 5.0)

        assert by_id.body == f"{ida:x} ".encode() + b"x" * 1000
        assert by_url.body == f"{ida:x} y".encode()
        for body, status in ((b"refuse", 409), (b"break", 500), (b"too much", 500)):
            reply = await a.transport.call(idb, "echo", body)
            assert (reply.status, bool(reply.message)) == (status, True)
        assert (await a.transport.call(idb, "nothing")).status == 404
        assert (await a.transport.call(idb, "echo", b"x" * (1 << 20 | 1))).status == 413


def count_dials(transport):
    """The URLs that it dials for calls from now on."""
    dialled, dial = [], transport._dial

    async def counted(url, **options):
        dialled.append(url)
        return await dial(url, **options)

    transport._dial = counted
    return dialled


async def test_repeated_calls_share_a_connection():
    """One that may not reach the member twice gets its own, and so does one at the same time."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.transport.register("echo", echo)
        dialled = count_dials(a.transport)
        for each in (b"1", b"2", b"3"):
            reply = await a.transport.call(idb, "echo", each, repeatable=True)
            assert reply.body == f"{ida:x} ".encode() + each
        assert len(dialled) == 1
        assert (await a.transport.call(idb, "echo", b"break", repeatable=True)).status == 500
        await a.transport.call(idb, "echo")
        assert len(dialled) == 2

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(partial(a.transport.call, idb, "echo", repeatable=True))
        assert len(dialled) == 4
        assert len(a.transport._kept) == 3


async def test_a_pooled_change_is_not_sent_again_when_its_reply_is_lost():
    async with members("a", "b") as (cluster, a, b):
        idb, performed, connections = cluster.named("b").id, [], []

        async def change(_caller, body):
            performed.append(body)
            if body == b"lost":
                await connections[-1].aclose()
            return b""

        b.transport.register("change", change)
        b.transport._greeted = lambda hello, connection: hello.lane == "call" and connections.append(connection)
        for body in (b"1", b"2"):
            await a.transport.call(idb, "change", body, pooled=True)
        with pytest.raises(PeerUnreachableError) as raised:
            await a.transport.call(idb, "change", b"lost", pooled=True)
        assert (raised.value.was_sent, performed, len(connections)) == (True, [b"1", b"2", b"lost"], 1)


async def test_a_pooled_change_is_not_entrusted_to_a_silent_connection():
    """The caller learns that it was not sent, and so may give it to the next leader."""
    async with members("a", "b") as (cluster, a, b):
        idb = cluster.named("b").id
        b.transport.register("echo", echo)
        await a.transport.call(idb, "echo", pooled=True)

        async def stay_silent(_caller, _body):
            await trio.sleep_forever()

        b.transport.register("", stay_silent)
        with pytest.raises(PeerUnreachableError) as raised:
            await a.transport.call(idb, "echo", timeout=0.2, pooled=True)
        assert (raised.value.was_sent, len(a.transport._kept)) == (False, 0)


async def test_concurrent_calls_reuse_a_limited_number_of_connections():
    """The reads of a copy would otherwise pay for a handshake and TCP's slow start each time."""
    async with members("a", "b") as (cluster, a, b):
        idb, waiting = cluster.named("b").id, []

        async def wait_for_release(_caller, _body):
            waiting.append(release := trio.Event())
            await release.wait()
            return b""

        async def call_at_once(count):
            async with trio.open_nursery() as nursery:
                for _ in range(count):
                    nursery.start_soon(partial(a.transport.call, idb, "wait", repeatable=True))
                await eventually(lambda: len(waiting) == count)
                while waiting:
                    waiting.pop().set()

        b.transport.register("wait", wait_for_release)
        await eventually(lambda: a.transport.facts(idb).connected)
        dialled = count_dials(a.transport)
        await call_at_once(CONNECTIONS_MAX + 2)
        assert len(a.transport._kept) == CONNECTIONS_MAX
        await call_at_once(CONNECTIONS_MAX)
        assert len(dialled) == CONNECTIONS_MAX + 2
        a.transport.renew()
        assert not a.transport._kept


async def test_rpc_to_an_older_member_opens_a_new_connection_for_each_call(monkeypatch):
    """It closes the connection then, and does not say that it takes more."""
    monkeypatch.setattr(Verdict, "takes_calls", False)
    async with members("a", "b") as (cluster, a, b):
        b.transport.register("echo", echo)
        dialled = count_dials(a.transport)
        for _ in range(2):
            await a.transport.call(cluster.named("b").id, "echo", repeatable=True)
        assert len(dialled) == 2


async def test_removed_member_cannot_make_rpcs_over_a_pooled_connection():
    """Who was removed since its last call is told so."""
    async with members("a", "b") as (cluster, a, b):
        b.transport.register("echo", echo)
        idb = cluster.named("b").id
        await a.transport.call(idb, "echo", repeatable=True)
        removal = MemberChange(kind=ChangeKind.REMOVE, member=cluster.named("a"))
        b.transport.set_cluster(cluster.apply(1, removal))
        with pytest.raises(HelloRefusedError, match="was removed"):
            await a.transport.call(idb, "echo", repeatable=True)


async def test_a_reused_connection_is_closed_when_certificates_become_required():
    """Also one that is in use just then."""
    async with members("a", "b") as (cluster, a, b):
        idb, asked, answered = cluster.named("b").id, trio.Event(), trio.Event()

        async def slow(_caller, _body):
            asked.set()
            await answered.wait()
            return b""

        b.transport.register("slow", slow)
        b.transport.register("echo", echo)
        await a.transport.call(idb, "echo", repeatable=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(a.transport.call, idb, "slow", repeatable=True))
            await asked.wait()
            a.transport.renew()
            answered.set()
        assert not a.transport._kept


async def test_rpc_from_a_non_member_succeeds_while_peer_tls_is_being_switched_on():
    """A node that joins has no certificate yet."""
    async with members("a") as (_, a):
        a.transport.register("echo", echo, strangers=True)
        accept = a.transport._security.accept

        async def renewing(stream):
            a.transport.renew()
            return await accept(stream)

        a.transport._security.accept = renewing
        assert (await call_url(a.url, "echo", timeout_seconds=5)).status == 200


async def test_pooled_rpc_connection_is_closed_when_the_peer_stops():
    """It is closed here at once, not only when the next call finds out."""
    async with members("a", "b") as (cluster, a, b):
        b.transport.register("echo", echo)
        await a.transport.call(cluster.named("b").id, "echo", repeatable=True)
        assert len(a.transport._kept) == 1
        b.scope.cancel()
        await eventually(lambda: not a.transport._kept)


async def test_rpc_cancelled_by_the_caller_logs_no_warning_on_the_server(caplog):
    """A busy member may take longer than the caller waits."""
    caplog.set_level(logging.DEBUG)
    async with members("a", "b") as (cluster, a, _):
        connection = await dial(a.url, timeout_seconds=1)
        await greet(connection, hello_of(cluster, "b", "a", lane="call"), 1)
        await connection.aclose()
        ended = "the connection was closed"
        await eventually(lambda: any(ended in each.getMessage() for each in caplog.records))
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


async def test_non_members_may_call_only_public_rpc_methods():
    """Without being a member one may call only what is open to strangers."""
    async with members("a", "b") as (_, _a, b):
        b.transport.register("secret", echo)
        b.transport.register("open", echo, strangers=True)

        assert (await call_url(b.url, "secret", b"x", timeout_seconds=5)).status == 403
        assert (await call_url(b.url, "open", b"x", timeout_seconds=5)).body == b"0 x"


async def test_a_tls_only_method_is_refused_on_a_plain_connection():
    """A plain connection gets no answer, whoever asks."""
    async with members("a", "b") as (cluster, a, b):
        b.transport.register("key", echo, strangers=True, only_encrypted=True)
        for ask in (a.transport.call(cluster.named("b").id, "key"), a.transport.call(b.url, "key")):
            assert (await ask).status == 403


async def test_rpc_to_an_unreachable_unknown_or_hanging_peer_raises_in_time():
    """Nobody there, an unknown id, and a handler that hangs: one error each, in time."""

    async def hang(_caller, _body):
        await trio.sleep_forever()

    async with members("a", "b") as (cluster, a, b):
        b.transport.register("hang", hang)
        with pytest.raises(PeerUnreachableError, match="within") as silent:
            await a.transport.call(cluster.named("b").id, "hang", b"", 0.1)
        assert not silent.value.is_down
        with pytest.raises(PeerUnreachableError, match="no known address"):
            await a.transport.call(99, "hang")
        with pytest.raises(PeerUnreachableError, match="refused") as nobody:
            await a.transport.call("http://127.0.0.1:1", "hang")
        assert nobody.value.is_down


async def test_listening_on_a_port_in_use_raises_an_error_naming_the_address():
    """Listening where somebody listens gives one clear error."""
    listener = await open_listener("127.0.0.1", 0)
    port = listener.socket.getsockname()[1]
    with pytest.raises(AddressInUseError, match=f"127.0.0.1:{port}: address already in use"):
        await open_listener("127.0.0.1", port)
    await listener.aclose()


def test_coalescing_drops_only_superseded_append_acknowledgements():
    """Of several AppResp of a term to one peer the last stays; rejections and others all stay."""
    resp = MessageType.APP_RESP

    def ack(to, index, **more):
        return Message(resp, to, 9, term=more.pop("term", 1), index=index, **more)

    messages = [ack(1, 5), ack(2, 5), ack(1, 6, reject=True), heartbeat(9, 1), ack(1, 7), ack(1, 8, term=2)]
    assert coalesce(messages) == messages[1:]


def test_send_queue_enforces_its_message_count_and_byte_limits():
    """It refuses what exceeds either limit, but always takes one; taking frees what it counted."""
    queue = LaneQueue(bytes_max=10_000, messages_max=3)
    assert queue.push(append(1, 2, 50_000))
    assert not queue.push(heartbeat(1, 2))
    assert len(queue.take(1)) == 1
    assert queue.bytes == 0
    assert [queue.push(heartbeat(1, 2)) for _ in range(4)] == [True, True, True, False]
    assert len(queue.take(2 * message_bytes(heartbeat(1, 2)))) == 2
    assert len(queue) == 1


def test_appends_and_snapshots_use_a_separate_connection_from_other_raft_messages():
    """Empty appends travel behind those with entries, snapshots too; the rest is urgent."""
    assert MessageType.APP in APPEND_LANE_TYPES
    assert MessageType.SNAP in APPEND_LANE_TYPES
    assert MessageType.HEARTBEAT not in APPEND_LANE_TYPES
    assert MessageType.APP_RESP not in APPEND_LANE_TYPES


async def test_peer_with_an_updated_url_is_reconnected_at_the_new_address():
    """After an update of its URL: over the connection that stands, and behind it at the new one."""
    async with members("a", "b", "c") as (cluster, a, b, c):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        # From now on b is where c listens, which takes nothing that is meant for b.
        moved = Member(id=idb, name="b", peer_urls=(c.url,))
        others = tuple(m for m in cluster if m.id == ida)
        since = a.transport.facts(idb).connected_since
        a.transport.set_cluster(replace(cluster, index=1, members=(*others, moved)))
        a.transport.send([heartbeat(ida, idb)])
        await eventually(lambda: b.events.messages)
        assert a.transport.facts(idb).connected_since == since

        b.scope.cancel()
        await eventually(lambda: "wrong-receiver" in a.transport.facts(idb).last_error)


async def test_member_with_a_new_peer_url_stays_reachable_at_the_old_url_until_restart():
    """Its connections may break before it listens at its new address."""
    async with members("a", "b") as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        moved = Member(id=idb, name="b", peer_urls=(f"http://127.0.0.1:{free_port()}",))
        others = tuple(m for m in cluster if m.id == ida)
        a.transport.set_cluster(replace(cluster, index=1, members=(*others, moved)))
        since = a.transport.facts(idb).connected_since
        a.transport.renew()
        await eventually(lambda: (a.transport.facts(idb).connected_since or since) != since)

        b.transport.register("echo", echo)
        assert (await a.transport.call(idb, "echo", b"here")).status == 200


async def test_unreachable_member_with_two_urls_is_logged_once_per_url(caplog):
    """However often both are tried in turn."""
    async with members("a", "b") as (cluster, a, b):
        idb, reasons = cluster.named("b").id, []
        await eventually(lambda: a.transport.facts(idb).connected)
        two = Member(id=idb, name="b", peer_urls=(b.url, "http://127.0.0.1:1"))
        a.transport.set_cluster(replace(cluster, index=1, members=(cluster.named("a"), two)))
        peer = a.transport._peers[idb]
        peer.complain = lambda reason, told=peer.complain: (reasons.append(reason), told(reason))
        b.scope.cancel()
        await eventually(lambda: len(reasons) > 20)
        lines = [each.getMessage() for each in caplog.records if "not reached" in each.message]
        assert len(lines) == len(set(lines)) == len(set(reasons))


def at_addresses(cluster, side, *urls):
    """From now on `side` knows member b by these addresses."""
    b = replace(cluster.named("b"), peer_urls=urls)
    side.transport.set_cluster(replace(cluster, index=1, members=(cluster.named("a"), b)))


async def test_peer_is_reported_down_only_when_all_its_urls_refuse_connections():
    """One of them may always refuse, as the new one of a member that has not moved yet."""
    errors = {
        "http://b:1": PeerUnreachableError("refused", is_down=True),
        "http://b:2": PeerUnreachableError("no route"),
    }
    seen = []

    async def fails(url, **_):
        await trio.lowlevel.checkpoint()
        if url not in errors:
            raise errors["http://b:2"]
        seen.append(a.transport.facts(idb).is_down)
        raise errors[url]

    async with members("a", "b", dials={"a": fails, "b": fails}) as (cluster, a, _):
        idb = cluster.named("b").id
        at_addresses(cluster, a, *errors)
        await eventually(lambda: len(seen) > 8)
        assert not any(seen)
        errors["http://b:2"] = errors["http://b:1"]
        await eventually(lambda: a.transport.facts(idb).is_down)


async def test_stopped_peer_is_reported_down_by_either_of_its_connections():
    """The node gives up its leader on this report, and the other lane may be waiting."""

    waiting = trio.Event()

    async def hangs(_url, **_):
        waiting.set()
        await trio.sleep_forever()

    async with members("a", "b") as (cluster, a, b):
        idb = cluster.named("b").id
        appends = a.transport._peers[idb]._lanes[Lane.APPEND]
        await eventually(lambda: a.transport.facts(idb).connected)
        appends._link = replace(appends._link, dial=hangs)
        b.scope.cancel()
        await eventually(waiting.is_set)
        a.events.unreachable.clear()
        await eventually(lambda: idb in a.events.unreachable)


@pytest.mark.parametrize("repeatable", [False, True])
@pytest.mark.parametrize("second", ["refuses", "answers"])
async def test_failed_rpc_stays_marked_as_sent_when_retried_at_another_url(second, repeatable):
    """Its caller must not take it for undone, and only a repeatable one is sent again."""
    async with members("a", "b", timings=Timings()) as (cluster, a, b):
        calls, streams, accept = [], [], b.transport._security.accept

        async def remembering(stream):
            streams.append(stream)
            return await accept(stream)

        async def hangs_up(_caller, body):
            calls.append(body)
            for stream in streams:
                await trio.aclose_forcefully(stream)
            return b""

        b.transport._security.accept = remembering
        b.transport.register("hang up", hangs_up)
        other = b.url.replace("127.0.0.1", "localhost")
        at_addresses(cluster, a, b.url, other if second == "answers" else "http://127.0.0.1:1")
        with pytest.raises(PeerUnreachableError) as caught:
            await a.transport.call(cluster.named("b").id, "hang up", repeatable=repeatable)

        assert (caught.value.was_sent, caught.value.is_down) == (True, False)
        assert len(calls) == 1 + (repeatable and second == "answers")


async def test_rpc_error_tells_whether_the_request_was_sent():
    """Who hangs before the greeting was told nothing; who hangs behind it may have heard it."""
    async with members("a", "b") as (cluster, a, b):
        idb = cluster.named("b").id

        async def hangs(_caller, _body):
            await trio.sleep_forever()

        b.transport.register("hang", hangs)
        with pytest.raises(PeerUnreachableError, match=": no answer") as caught:
            await a.transport.call(idb, "hang", timeout=2)
        assert caught.value.was_sent

        silent = await open_listener("127.0.0.1", 0)
        host, port = silent.socket.getsockname()
        with pytest.raises(PeerUnreachableError, match="connected, but no answer") as caught:
            await a.transport.call(f"http://{host}:{port}", "hang", timeout=0.2)
        assert not caught.value.was_sent
        await silent.aclose()
        with pytest.raises(PeerUnreachableError) as caught:
            await a.transport.call(f"http://{host}:{port}", "hang", timeout=0.2)
        assert not caught.value.was_sent


def test_frame_buffer_is_small_before_the_hello_handshake():
    """Before the greeting nothing large is ever buffered."""
    assert max(HELLO_LIMITS.values()) <= 16 << 10
    assert len(FrameBuffer(HELLO_LIMITS).space()) <= 256 << 10


@pytest.fixture
def tls_contexts(tmp_path):
    """Contexts of both sides for a certificate of 127.0.0.1 made for this test."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "peer")])
    now = datetime.now(tz=UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = certificate.public_bytes(serialization.Encoding.PEM)
    (tmp_path / "cert.pem").write_bytes(pem)
    (tmp_path / "key.pem").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    return ssl.create_default_context(cadata=pem.decode()), server


async def test_peers_talk_through_tls(tls_contexts):
    """With contexts passed in, lanes and calls work over https URLs, large messages included."""
    client, server = tls_contexts
    async with members("a", "b", scheme="https", client=client, server=server) as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        b.transport.register("echo", echo)
        sent = append(ida, idb, 3 << 20)
        a.transport.send([sent])
        await eventually(lambda: b.events.messages)

        assert b.events.messages == [sent]
        assert (await a.transport.call(idb, "echo", b"x")).body == f"{ida:x} x".encode()


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_small_messages_are_sent_inline_and_stay_ordered_when_the_socket_fills(tls_contexts, scheme):
    """The one that fits only in part is completed, and the others follow it in order."""
    client, server = tls_contexts if scheme == "https" else (None, None)
    options = {"scheme": scheme, "client": client, "server": server, "timings": Timings()}
    async with members("a", "b", **options) as (cluster, a, b):
        ida, idb = cluster.named("a").id, cluster.named("b").id
        await eventually(lambda: a.transport.facts(idb).connected)
        await trio.testing.wait_all_tasks_blocked()
        sent = [append(ida, idb, 30_000, index) for index in range(1000)]
        a.transport.send(sent)
        assert 0 < a.transport.facts(idb).queued < len(sent)
        await eventually(lambda: len(b.events.messages) == len(sent))

        assert b.events.messages == sent
        assert a.transport.facts(idb).dropped == 0


async def test_an_https_url_without_tls_is_an_error():
    """A member that has no TLS says so instead of speaking plainly."""
    with pytest.raises(PeerUnreachableError, match="no TLS is configured"):
        await call_url("https://127.0.0.1:1", "cluster", timeout_seconds=1)


async def test_a_call_that_ends_while_dialling_does_not_claim_a_connection(autojump_clock):
    """A host without power answers no SYN."""

    async def hang(_url, **_):
        await trio.sleep_forever()

    with pytest.raises(PeerUnreachableError, match="no connection within 1 s"):
        await call_url("http://127.0.0.1:1", "hang", timeout_seconds=1, dial=hang)
