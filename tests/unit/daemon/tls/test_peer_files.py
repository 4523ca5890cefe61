"""Members with certificates of the operator's, beside the cluster's own."""

import ssl
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import trio

from kingbus.base.membership.cluster import ChangeKind, MemberChange
from kingbus.base.pb import peer_pb2
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
)
from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateAndKey,
    read_ca_bundle,
    read_certificate_and_key,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.tls.peer_tls import PeerCertificateFiles
from kingbus.transport.call import receive_one, stranger_hello
from kingbus.transport.codec import HELLO_LIMITS, FrameBuffer, FrameType, encode_frame, parse_body
from kingbus.transport.connection import dial
from kingbus.transport.errors import HelloRefusedError, PeerUnreachableError
from kingbus.transport.hello import Refusal
from kingbus.transport.tls import client_context
from tests.support.daemon.peer_tls import KEY, echo, exchange, members
from tests.support.issued import AUTHORITY, OTHER_AUTHORITY, authority_file, issue, issue_to_client


def files_of(directory, *, host="127.0.0.1", trusted=OTHER_AUTHORITY):
    """A certificate for a host by the operator's authority, and whom its member trusts."""
    directory.mkdir()
    cert, key = issue(directory, names=(host,), authority=OTHER_AUTHORITY)
    ca = authority_file(directory, trusted)
    return PeerCertificateFiles(
        pair=CertificateFileReloader(
            "tls.peer", (cert, key), lambda: read_certificate_and_key(cert, key), CertificateAndKey.validity_problem
        ),
        trusted_ca_file=CertificateFileReloader(
            "tls.peer.ca", (ca,), lambda: read_ca_bundle(ca), CaCertificateBundle.validity_problem
        ),
        blocking_call_runner=BlockingCallRunner(1),
    )


@pytest.mark.parametrize("both", [True, False], ids=["both", "one of them"])
async def test_members_with_and_without_custom_certificate_files_can_communicate(tmp_path, both):
    files = {"a": files_of(tmp_path / "a")}
    if both:
        files["b"] = files_of(tmp_path / "b")
    async with members(files=files, a=KEY, b=KEY) as (_, a, b):
        await a.require()
        await b.require()
        await exchange(a, b)


async def test_peer_port_presents_the_configured_certificate_to_non_member_clients(tmp_path):
    """A scanner or a client that knows the operator's authority, and its host's name."""
    async with members(files={"a": files_of(tmp_path / "a")}, a=KEY, b=KEY) as (_, a, _b):
        context = ssl.create_default_context(cadata=OTHER_AUTHORITY.certificate())
        address = a.listener.socket.getsockname()
        stream = trio.SSLStream(await trio.open_tcp_stream(*address), context, server_hostname="127.0.0.1")
        await stream.do_handshake()
        await trio.aclose_forcefully(stream)


async def test_peer_certificate_with_a_wrong_host_or_untrusted_ca_is_refused(tmp_path):
    files = {
        "a": files_of(tmp_path / "a"),
        "b": files_of(tmp_path / "b", host="db9.example"),
        "c": files_of(tmp_path / "c", trusted=AUTHORITY),
    }
    async with members(files=files, a=KEY, b=KEY, c=KEY) as (_, a, b, c):
        for each in (a, b, c):
            each.transport.register("echo", echo)
            await each.require()
        with pytest.raises(HelloRefusedError, match=r"is for db9\.example, not for 127\.0\.0\.1"):
            await a.transport.call(b.id, "echo")
        with pytest.raises(PeerUnreachableError, match="its authority is not trusted"):
            await c.transport.call(a.id, "echo")
        assert (await b.transport.call(a.id, "echo")).status == 200


async def test_valid_host_certificate_alone_does_not_authenticate_a_cluster_member(tmp_path):
    """Other servers of that host may have one, too. Who is dialled proves which member it is."""
    files = {name: files_of(tmp_path / name) for name in "ab"}
    async with members(files=files, a=KEY, b=KEY) as (_, a, b):
        b.transport.register("echo", echo)
        await a.require()
        assert (await a.transport.call(b.id, "echo")).status == 200
        security = b.transport._security
        security.identity = replace(security.identity, member_id=9)
        with pytest.raises(HelloRefusedError, match=f"member 9 answers there, not {b.id:x}"):
            await a.transport.call(b.id, "echo")
        b.secret = None
        with pytest.raises(HelloRefusedError, match=r"is valid for 127\.0\.0\.1, but no member"):
            await a.transport.call(b.id, "echo")


async def test_removed_member_is_notified_of_its_removal_when_using_custom_certificates(tmp_path):
    files = {name: files_of(tmp_path / name) for name in "ab"}
    async with members(files=files, a=KEY, b=KEY) as (cluster, a, b):
        await a.require()
        removal = MemberChange(kind=ChangeKind.REMOVE, member=cluster.named("a"))
        b.transport.set_cluster(cluster.apply(9, removal))
        with pytest.raises(HelloRefusedError) as refused:
            await a.transport.call(b.id, "echo")
        assert refused.value.code == Refusal.REMOVED


@pytest.mark.parametrize("shown", ["no certificate", "a client's", "a member's"])
async def test_cluster_membership_proof_is_sent_only_to_peers_with_a_member_certificate(tmp_path, shown):
    """Whoever else had it could pose as the member with the files' key."""
    authority = ClusterCertificateAuthority.derive_from_cluster_key(KEY)
    async with members(files={"a": files_of(tmp_path / "a")}, a=KEY, b=KEY) as (cluster, a, b):
        context = client_context("")
        if shown == "a client's":
            context.load_cert_chain(issue_to_client(tmp_path, authority=authority))
        elif shown == "a member's":
            own = MemberCertificateIdentity(
                cluster_id=cluster.cluster_id, member_id=b.id, role=MEMBER_ORGANIZATIONAL_UNIT
            )
            made, file = (authority.issue_member_certificate(own, datetime.now(UTC)), tmp_path / "b.pem")
            file.write_text(made.key.reveal() + made.certificate)
            context.load_cert_chain(file)
        connection = await dial(a.url, timeout_seconds=5, ssl_context=context)
        await connection.send([encode_frame(FrameType.HELLO, stranger_hello())], stall_seconds=5)
        frame = await receive_one(connection, FrameBuffer(HELLO_LIMITS))
        reply = parse_body(peer_pb2.HelloReply(), frame.body)
        assert reply.HasField("proof") == (shown == "a member's")
        await connection.aclose()


@pytest.mark.parametrize("order", [1, -1])
async def test_tls_reload_keeps_the_old_files_until_certificate_and_ca_match(tmp_path, order):
    """Whichever comes first: alone, it would cut the member off at the next connection."""
    directory = tmp_path / "n1"
    files = files_of(directory)
    first, second = (issue, authority_file)[::order]

    def put(make):
        make(tmp_path)
        for file in list(tmp_path.glob("*.*")):
            file.replace(directory / file.name)

    put(first)
    assert [await files.refresh(), await files.refresh()] == [False, False]
    (problem,) = [each.problem for each in files.states() if each.problem]
    assert problem == (
        f"{directory}/issued.pem is not signed by an authority in {directory}/ca.pem; "
        "the new certificate file is ignored, and the previous one is still used"
    )
    put(second)
    assert await files.refresh()
    assert AUTHORITY.has_issued_certificate(files.pair.value.chain[0])
    assert [each.problem for each in files.states()] == [""]


async def test_certificate_and_ca_mismatch_at_startup_is_reported(tmp_path):
    files = files_of(tmp_path / "n1", trusted=AUTHORITY)
    await files.refresh()
    (state,) = files.states()
    assert "is not signed by an authority in" in state.problem
    authority_file(tmp_path, OTHER_AUTHORITY).replace(files.trusted_ca_file.value.path)
    assert await files.refresh()
    assert [each.problem for each in files.states()] == [""]
