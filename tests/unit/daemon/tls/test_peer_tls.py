"""Members that know each other by the certificates of their cluster, over real sockets."""

import random
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import trio

from kingbus.base.membership.cluster import ChangeKind, MemberChange
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
    TrustedAuthorities,
)
from kingbus.base.security.certificate_files import load_pem_into_tls_context
from kingbus.cluster.node.dial_back import answer_reachability_checks, dial_back
from kingbus.daemon.tls import peer_tls
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url
from kingbus.transport.connection import accept_tls, open_listener
from kingbus.transport.errors import HelloRefusedError, PeerUnreachableError, TlsError
from kingbus.transport.tls import client_context, server_context
from kingbus.transport.transport import Transport
from tests.support.daemon.peer_tls import KEY, OTHER_KEY, append, echo, exchange, members
from tests.support.issued import issue_to_client, only_for_openssl
from tests.support.memory_node import eventually


@pytest.mark.parametrize("others", [KEY, None, "plain"])
async def test_members_communicate_whether_or_not_the_peer_has_the_cluster_key(others):
    """With the key, before it has come, and with a member of an earlier version."""
    async with members(a=KEY, b=others) as (_, a, b):
        await exchange(a, b)


async def test_cluster_key_received_after_startup_is_used_for_later_peer_tls_connections():
    async with members(a=None, b=KEY) as (_, a, b):
        await exchange(a, b)
        a.secret = OTHER_KEY  # only to see that it is used from now on
        with pytest.raises(PeerUnreachableError, match="refused: its authority is not trusted"):
            await a.transport.call(b.id, "nothing")


def impostor(cluster, of, *, key=KEY, role=MEMBER_ORGANIZATIONAL_UNIT, cluster_id=0):
    """A transport that says it is this member, with a certificate that says something else."""
    certified = MemberCertificateIdentity(
        cluster_id=cluster_id or cluster.cluster_id, member_id=of.get("certified"), role=role
    )
    return Transport(
        member_id=of["hello"],
        cluster=cluster,
        random=random.Random(1),
        security=PeerTlsConnector(certified, secret=lambda: key),
    )


async def test_peer_certificate_must_match_the_senders_member_id_and_cluster(caplog):
    """Of another member, another cluster, another role, a removed member: told on both sides."""
    async with members(a=KEY, b=KEY) as (cluster, a, b):
        a.transport.register("echo", echo)
        honest = {"hello": b.id, "certified": b.id}
        assert (await b.transport.call(a.id, "echo", b"x")).body == f"{b.id:x} x".encode()

        async def refused(wanted, *args, **kwargs):
            with pytest.raises((HelloRefusedError, PeerUnreachableError), match=wanted):
                await impostor(cluster, *args, **kwargs).call(a.id, "echo")

        await refused("certificate is of member 9, but the node claims to be", {"hello": b.id, "certified": 9})
        await refused("certificate is of cluster 7, but this is", honest, cluster_id=7)
        await refused("certificate is not a member's", honest, role="client")
        await refused("its authority is not trusted there", honest, key=OTHER_KEY)
        removal = MemberChange(kind=ChangeKind.REMOVE, member=cluster.named("b"))
        a.transport.set_cluster(cluster.apply(9, removal))
        await refused("was removed from the cluster", honest)

        told = "\n".join(record.getMessage() for record in caplog.records)
        for reason in (
            "is of member 9",
            "is of cluster 7",
            "is not a member's",
            "certificate of the other side is refused by this node: its authority is not trusted",
            "was removed",
        ):
            assert reason in told, told


async def test_joining_node_verifies_the_member_against_the_cluster_ca():
    """What a node does that joins: it knows the authority, and has no certificate itself."""
    async with members(a=KEY, b=KEY) as (_, a, _b):
        a.transport.register("open", echo, strangers=True)
        a.transport.register("secret", echo)
        trusting = client_context(ClusterCertificateAuthority.derive_from_cluster_key(KEY).certificate())

        answer = await call_url(a.url, "open", b"x", timeout_seconds=5, ssl_context=trusting)
        assert answer.body == b"0 x"
        refused = await call_url(a.url, "secret", timeout_seconds=5, ssl_context=trusting)
        assert refused.status == 403

        wrong = client_context(ClusterCertificateAuthority.derive_from_cluster_key(OTHER_KEY).certificate())
        with pytest.raises(PeerUnreachableError, match="certificate of the other side is refused"):
            await call_url(a.url, "open", timeout_seconds=5, ssl_context=wrong)


async def test_client_certificate_is_rejected_on_the_peer_port(tmp_path):
    """The same authority signed it; not even what strangers may ask is answered."""
    authority = ClusterCertificateAuthority.derive_from_cluster_key(KEY)
    async with members(a=KEY, b=KEY) as (_, a, _b):
        a.transport.register("open", echo, strangers=True)
        known = client_context(authority.certificate())
        known.load_cert_chain(issue_to_client(tmp_path, authority=authority))
        with pytest.raises(HelloRefusedError, match="certificate is not a member's"):
            await call_url(a.url, "open", timeout_seconds=5, ssl_context=known)


@pytest.mark.parametrize(("days", "stays"), [(59, True), (61, False), (-0.9, True), (-2, False)])
async def test_peer_certificate_is_renewed(monkeypatch, days, stays):
    """Before it expires, and when the clock was two days ahead and has been put right: until then the others would take
    it for one that is not valid yet.
    """
    async with members(a=KEY, b=KEY) as (_, a, _b):
        security = a.transport._security
        first = security._contexts()
        assert security._contexts() is first

        class Clock(datetime):
            @classmethod
            def now(cls, tz=None):
                return datetime.now(UTC) + timedelta(days=days)

        monkeypatch.setattr("kingbus.daemon.tls.peer_tls.datetime", Clock)
        await security.refresh()
        assert (security._made is first) == stays


async def test_peer_connections_are_reopened_when_certificates_become_required():
    """Nobody stays who has proved nothing, and members go on."""
    async with members(a=None, b=None) as (_, a, b):
        await exchange(a, b)
        for each in (a, b):
            each.secret = KEY
        for each in (a, b):
            each.heard.messages.clear()
            await each.require()
        await eventually(lambda: a.transport.facts(b.id).connected)
        await eventually(lambda: b.transport.facts(a.id).connected)
        await exchange(a, b)


@pytest.mark.parametrize("secret", ["plain", None, OTHER_KEY], ids=["plain", "no key", "another"])
async def test_peer_connection_without_a_certificate_is_refused(secret):
    """Neither on a lane nor by a call, whatever id is claimed, and nobody is dialled by mistake."""
    async with members(a=KEY, b=secret) as (_, a, b):
        await a.require()
        a.transport.register("secret", echo)
        a.transport.register("open", echo, strangers=True)
        with pytest.raises((HelloRefusedError, PeerUnreachableError)) as refused:
            await b.transport.call(a.id, "secret")
        assert any(
            reason in str(refused.value)
            for reason in ("uses TLS between", "shows no certificate", "its authority is not trusted")
        )
        b.transport.send([append(b, a, 100)])
        with pytest.raises(PeerUnreachableError):
            await a.transport.call(b.id, "open")
        assert not a.heard.messages
        await eventually(lambda: not a.transport.facts(b.id).connected)

        if secret is None:  # who joins has no certificate yet
            assert (await call_url(a.url, "open", timeout_seconds=5, dial=b.dial)).status == 200


async def test_new_member_without_a_certificate_may_only_request_the_cluster_key():
    """One that was added and has never taken part; it is not listened to before it has the key."""
    async with members(a=KEY, b=None) as (_, a, b):
        await a.require(b)
        a.transport.register("key", echo, newcomers=True)
        a.transport.register("secret", echo)
        assert (await b.transport.call(a.id, "key", b"x")).body == f"{b.id:x} x".encode()
        assert (await b.transport.call(a.id, "secret")).status == 403
        b.transport.send([append(b, a, 100)])
        a.newcomers = set()
        with pytest.raises(HelloRefusedError, match="shows no certificate of this cluster"):
            await b.transport.call(a.id, "key")
        assert not a.heard.messages


async def test_outgoing_peer_connection_fails_if_the_certificate_names_another_member():
    """Whatever it says of itself, its certificate counts."""
    async with members(a=KEY, b=KEY) as (_, a, b):
        security = b.transport._security
        security.identity, security._made = replace(security.identity, member_id=9), None
        await a.require()
        with pytest.raises(HelloRefusedError, match=f"member 9 answers there, not {b.id:x}"):
            await a.transport.call(b.id, "anything")


async def test_traffic_between_members_is_encrypted():
    """Rows, a password and the cluster key, on every lane and in both directions."""
    password = b"a password in a statement"
    async with members(recorded=True, a=KEY, b=KEY) as (_, a, b):
        a.transport.register("tell", lambda _caller, body: tell(body))
        await exchange(a, b)
        answer = await b.transport.call(a.id, "tell", password)
        assert answer.body == KEY.key + password
        seen = b"".join(a.seen + b.seen)
        assert len(seen) > 10 << 20
        for known in (b"row row ", password, KEY.key, KEY.key.hex().encode()):
            assert known not in seen


async def tell(body):
    return KEY.key + body


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",  # half a handshake
        b"\x16\x03\x01\x00\x05" + bytes(5),
        b"\x16",
        b"",
    ],
    ids=["http", "half a handshake", "no handshake", "one byte", "port scan"],
)
async def test_non_member_connections_to_the_peer_port_log_at_most_one_line(data, caplog):
    """It is closed in time, and the members go on."""
    async with members(a=KEY, b=KEY) as (_, a, b):
        await a.require()
        stream = await trio.open_tcp_stream(*a.listener.socket.getsockname())
        async with stream:
            await stream.send_all(data)
            with trio.fail_after(10), suppress(trio.BrokenResourceError):
                while data and await stream.receive_some():
                    pass
        await exchange(a, b)
        lines = [each for each in caplog.records if "peer connection" in each.getMessage()]
        assert len(lines) <= 1


@pytest.mark.parametrize("is_required", [False, True])
async def test_unparsable_server_certificate_fails_only_that_connection(is_required):
    """Whatever answers at a member's address costs a connection at most."""
    issued = ClusterCertificateAuthority.derive_from_cluster_key(OTHER_KEY).issue_member_certificate(
        MemberCertificateIdentity(cluster_id=1, member_id=2, role=MEMBER_ORGANIZATIONAL_UNIT), datetime.now(UTC)
    )
    certificate = only_for_openssl(issued.certificate)
    context = server_context("")
    load_pem_into_tls_context(context, certificate.encode(), issued.key.reveal().encode())
    listener = await open_listener("127.0.0.1", 0)
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"

    async def answer(stream):
        with suppress(TlsError):
            await (await accept_tls(stream, context)).aclose()

    caller = PeerTlsConnector(None, secret=lambda: KEY, is_required=lambda: is_required)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, answer, [listener])
        if is_required:
            with pytest.raises(TlsError, match="certificate of the other side is refused"):
                await caller.dial(url, timeout_seconds=5)
        else:
            connection = await caller.dial(url, timeout_seconds=5)
            assert connection.shown == ssl.PEM_cert_to_DER_cert(certificate)
            await connection.aclose()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("days", "reason"), [(-200, "it has expired according to the clock there"), (10, "it is not valid there; compare")]
)
async def test_expired_or_not_yet_valid_peer_certificate_is_refused(days, reason, caplog):
    """The member's clock was wrong when it issued it; both sides say so."""
    async with members(a=KEY, b=KEY) as (_, a, b):
        await a.require()
        then = datetime.now(UTC) + timedelta(days=days)
        own = b.transport._security.identity
        made = peer_tls._PeerTlsContexts.issue_certificate_and_build(own, TrustedAuthorities(secret=KEY), then, None)
        b.transport._security._made = replace(made, is_renewal_due=lambda _now: False)
        with pytest.raises(PeerUnreachableError, match=reason):
            await b.transport.call(a.id, "anything")
        await eventually(lambda: any("compare the clocks" in each.getMessage() for each in caplog.records))


async def test_leaders_reachability_check_of_a_joining_node_uses_tls(nursery):
    """Also by a leader that speaks plainly it is found."""
    listener = await open_listener("127.0.0.1", 0)
    security = PeerTlsConnector(None, secret=lambda: None)
    answer = partial(answer_reachability_checks, listener, name="n4", token="ab", security=security)
    await nursery.start(answer)
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    seen = []

    async def dialled(*arguments, **options):
        seen.append(await security.dial(*arguments, **options))
        return seen[-1]

    await dial_back(url, name="n4", token="ab", dial=dialled)
    assert [each.is_encrypted for each in seen] == [True]
    await dial_back(url, name="n4", token="ab")


async def test_on_loopback_another_user_is_no_member_without_a_certificate(monkeypatch):
    """Neither before certificates are required, nor as a member that was just added."""
    async with members(a=KEY, b=None, c=KEY) as (_, a, b, c):
        a.transport.register("echo", echo, newcomers=True)
        a.transport._security.trusts_only_own_user = True
        assert (await b.transport.call(a.id, "echo")).status == 200
        monkeypatch.setattr("kingbus.base.net.socket_owner.find_client_user", lambda _: 54321)
        for is_required in (False, True):
            a.is_required, a.newcomers = is_required, {b.id}
            with pytest.raises(HelloRefusedError, match="must run as the same user"):
                await b.transport.call(a.id, "echo")
            assert (await c.transport.call(a.id, "echo")).status == 200
