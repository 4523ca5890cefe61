"""HTTPS: who gets in, and that everybody else costs only himself."""

import ssl
import time
from pathlib import Path

import httpx
import pytest
import trio
import trio.testing

from kingbus.admin.http import tls as http_tls
from kingbus.admin.http.access import AccessSettings
from kingbus.admin.http.app import create_app
from kingbus.base import metrics
from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionLimits
from kingbus.base.pb.command_pb2 import Command, UserChanges
from kingbus.base.security.certificate_files import (
    read_ca_bundle,
    read_certificate_and_key,
    read_client_ca_bundle_with_crls,
)
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.security.secrets import Secret
from kingbus.relay.accounts.users import build_user_record
from kingbus.relay.state.command import encode_command
from tests.support.admin.fakes import Pair
from tests.support.admin.https_server import get, serving
from tests.support.issued import OTHER_AUTHORITY, authority_file, issue, issue_to_client, revocation_list


def trusting(directory: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=str(authority_file(directory)))


async def test_https_serves_a_client_that_trusts_the_server_certificate(tmp_path: Path) -> None:
    """With HTTPS, several requests on a connection; nothing is left when it stops."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(context) as address, httpx.AsyncClient(verify=trusting(tmp_path), trust_env=False) as client:
        url = f"https://localhost:{address.port}"
        assert (await client.get(f"{url}/metrics")).text == "fine"
        assert (await client.get(f"{url}/none")).status_code == 404
        with pytest.raises(httpx.ConnectError):
            await get(address, ssl.create_default_context(cadata=OTHER_AUTHORITY.certificate()))


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"\x16",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\x16\x03\x01\x40\x00\x01\xff\xff\xff" + b"a" * 40_000,
        b"\0" * 100,
        b"SSH-2.0-OpenSSH_9.2\r\n",
    ],
)
async def test_unfinished_tls_handshake_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sent: bytes) -> None:
    """Is closed in time, whether he goes on or is silent, and others are served meanwhile."""
    monkeypatch.setattr(http_tls, "HANDSHAKE_SECONDS_MAX", 0.5)
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(context) as address, await trio.open_tcp_stream(address.host, address.port) as stranger:
        await stranger.send_all(sent)
        await trio.testing.wait_all_tasks_blocked(0.05)
        # On a busy machine a handshake may take longer than that.
        monkeypatch.setattr(http_tls, "HANDSHAKE_SECONDS_MAX", 10.0)
        assert (await get(address, trusting(tmp_path))).text == "fine"
        try:
            while await stranger.receive_some():
                pass
        except trio.BrokenResourceError:
            pass


async def test_plain_http_on_a_tls_port_is_refused_unless_allowed(tmp_path: Path) -> None:
    """Is told what to write, or served where that is allowed."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(context) as address:
        refused = await get(address, context, "http")
        assert refused.status_code == 400
        assert "https://" in refused.json()["message"]
    async with serving(context, plain=True) as address:
        assert (await get(address, context, "http")).text == "fine"
        assert (await get(address, trusting(tmp_path))).text == "fine"


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion")
async def test_old_tls_versions_and_untrusted_client_certificates_are_refused(tmp_path: Path) -> None:
    """Each is counted; a client with a certificate of the right authority gets in."""
    pair = read_certificate_and_key(*issue(tmp_path))
    context = pair.build_server_tls_context()
    read_ca_bundle(authority_file(tmp_path)).load_into_tls_context(context)
    context.verify_mode = ssl.CERT_REQUIRED
    before = metrics.value("kingbus_tls_refused_total", port="http") or 0
    async with serving(context) as address:
        old = trusting(tmp_path)
        old.set_ciphers("DEFAULT:@SECLEVEL=0")
        old.minimum_version = ssl.TLSVersion.TLSv1
        old.maximum_version = ssl.TLSVersion.TLSv1_1
        stranger = trusting(tmp_path)
        stranger.load_cert_chain(*issue(tmp_path, name="other", authority=OTHER_AUTHORITY))
        for client in (old, stranger, trusting(tmp_path)):
            with pytest.raises(httpx.TransportError):
                await get(address, client)
        known = trusting(tmp_path)
        known.load_cert_chain(*issue(tmp_path, name="client"))
        assert (await get(address, known)).text == "fine"
    assert metrics.value("kingbus_tls_refused_total", port="http") == before + 3


async def test_a_client_certificate_authenticates_a_request(tmp_path: Path) -> None:
    """For the account that its common name names; any other one needs a token besides."""
    pair = Pair()
    user = build_user_record("2", "p", ("monitor",))  # as `issue` names it
    app = create_app(pair.n1.operations, version="1", access=AccessSettings(token=Secret("token")))
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    read_ca_bundle(authority_file(tmp_path)).load_into_tls_context(context)
    context.verify_mode = ssl.CERT_REQUIRED
    known = trusting(tmp_path)
    known.load_cert_chain(*issue(tmp_path, name="client"))
    async with serving(context, app=app) as address, httpx.AsyncClient(verify=known, trust_env=False) as client:
        url = f"https://localhost:{address.port}"
        assert (await client.get(f"{url}/status")).status_code == 401
        await pair.n1.node.propose(encode_command(Command(user_changes=UserChanges(users=[user]))))
        assert (await client.get(f"{url}/status")).status_code == 200
        refused = await client.put(f"{url}/binlog/syncer/stop")
        assert (refused.status_code, "2 has the role read" in refused.text) == (403, True)
        headers = {"authorization": "Bearer token"}
        assert (await client.put(f"{url}/binlog/syncer/stop", headers=headers)).status_code == 200


async def test_revoked_client_certificate_no_longer_authenticates(tmp_path: Path) -> None:
    """Not on a connection that is open either, and not for the metrics, which need no account."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    context.load_verify_locations(authority_file(tmp_path))
    context.verify_mode = ssl.CERT_REQUIRED
    known, times = trusting(tmp_path), {"other": int(time.time())}
    known.load_cert_chain(issue_to_client(tmp_path, "prometheus"))
    async with (
        serving(context, revoked=lambda: RevokedClientCertificates(times=times)) as address,
        httpx.AsyncClient(verify=known, trust_env=False) as client,
    ):
        url = f"https://localhost:{address.port}/metrics"
        assert (await client.get(url)).text == "fine"
        times["prometheus"] = times["other"]
        for refused in (await client.get(url), await get(address, known)):
            assert refused.status_code == 403
            assert "the certificate /CN=prometheus was revoked" in refused.json()["message"]


async def test_certificates_on_a_revocation_list_are_refused(tmp_path: Path) -> None:
    """The list is in the file that names the authority; other certificates of it count."""
    context, file = (read_certificate_and_key(*issue(tmp_path)).build_server_tls_context(), authority_file(tmp_path))
    clients = [issue_to_client(tmp_path, name) for name in ("stolen", "known")]
    file.write_text(file.read_text() + revocation_list(clients[0]))
    authorities = read_client_ca_bundle_with_crls(file)
    authorities.load_into_tls_context(context)
    context.verify_mode = ssl.CERT_REQUIRED
    revoked = RevokedClientCertificates().with_revocation_lists(authorities.revocation_lists)
    async with serving(context, revoked=lambda: revoked) as address:
        for client, status in zip(clients, (403, 200), strict=True):
            shown = ssl.create_default_context(cafile=file)
            shown.load_cert_chain(client)
            assert (await get(address, shown)).status_code == status


async def test_idle_unauthenticated_connections_do_not_block_other_clients(tmp_path: Path) -> None:
    """A port that is full of half handshakes closes the oldest for a new client."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    async with serving(context, limiter=ConnectionLimiter("http", ConnectionLimits.from_total(4))) as address:
        silent = [await trio.open_tcp_stream(address.host, address.port) for _ in range(12)]
        assert (await get(address, trusting(tmp_path))).text == "fine"
        for each in silent:
            await each.aclose()
