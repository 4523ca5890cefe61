"""What a client of the admin API says when a node cannot be trusted or does not trust it."""

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.security.certificate_files import read_ca_bundle, read_certificate_and_key
from kingbus.base.security.secrets import Secret
from tests.support.admin.https_server import get, serving
from tests.support.issued import AUTHORITY, EXPIRED, NOT_YET_VALID, OTHER_AUTHORITY, authority_file, issue

TRUSTING = ClientTls(authorities=AUTHORITY.certificate(), origin="ca.pem")


def old(context: ssl.SSLContext) -> None:
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.maximum_version = ssl.TLSVersion.TLSv1_1


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion")
@pytest.mark.parametrize(
    ("issued", "spoil", "message"),
    [
        ({"shift": EXPIRED}, None, "its certificate has expired"),
        ({"shift": NOT_YET_VALID}, None, "its certificate is not valid yet"),
        ({"names": ["n1"]}, None, "its certificate is for another host"),
        ({"authority": OTHER_AUTHORITY}, None, "its certificate is not signed by ca.pem"),
        ({}, old, "it supports only TLS 1.1 or older"),
    ],
)
async def test_an_untrusted_node_certificate_gives_an_error_with_the_cause(
    tmp_path: Path, issued: dict[str, object], spoil: Callable[[ssl.SSLContext], None] | None, message: str
) -> None:
    """One sentence with the cause."""
    context = read_certificate_and_key(*issue(tmp_path, **issued)).build_server_tls_context()
    if spoil is not None:
        spoil(context)
    assert message in await told(context, TRUSTING)


async def test_a_missing_or_refused_client_certificate_gives_an_error_with_the_cause(tmp_path: Path) -> None:
    """Without one, and with one of another authority."""
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    read_ca_bundle(authority_file(tmp_path)).load_into_tls_context(context)
    context.verify_mode = ssl.CERT_REQUIRED
    assert "it requires a client certificate" in await told(context, TRUSTING)
    cert, key = issue(tmp_path, name="other", authority=OTHER_AUTHORITY)
    stranger = ClientTls(authorities=TRUSTING.authorities, certificate=cert.read_text(), key=Secret(key.read_text()))
    assert "it refuses the client certificate" in await told(context, stranger)


async def told(context: ssl.SSLContext, tls: ClientTls) -> str:
    """The error of a request."""

    def ask(port: int) -> str:
        with AdminClient(f"https://localhost:{port}", tls=tls) as api, pytest.raises(AdminApiError) as caught:
            api.ask("GET", "/metrics")
        return caught.value.explain()

    async with serving(context) as address:
        return await trio.to_thread.run_sync(ask, address.port)


async def test_intermediate_ca_is_trusted_without_its_root_certificate(tmp_path: Path) -> None:
    """At both ends; what its root has signed otherwise is not trusted."""
    file = tmp_path / "intermediate.pem"
    file.write_text(ssl.DER_cert_to_PEM_cert(OTHER_AUTHORITY.cross_sign_successor_ca(AUTHORITY).successor_certificate))
    context = read_certificate_and_key(*issue(tmp_path)).build_server_tls_context()
    read_ca_bundle(file).load_into_tls_context(context)
    context.verify_mode = ssl.CERT_REQUIRED

    def client(cert: Path, key: Path) -> ClientTls:
        return ClientTls(authorities=file.read_text(), certificate=cert.read_text(), key=Secret(key.read_text()))

    own = client(*issue(tmp_path, name="own")).context()
    assert not own.verify_flags & ssl.VERIFY_X509_STRICT
    async with serving(context) as address:
        assert (await get(address, own)).text == "fine"
    stranger = client(*issue(tmp_path, name="other", authority=OTHER_AUTHORITY))
    assert "it refuses the client certificate" in await told(context, stranger)
