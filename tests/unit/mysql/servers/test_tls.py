"""Certificate files for sources, which change while nothing is connected."""

import os
from pathlib import Path

import pytest

from kingbus.admin.channels.models import SourceTls
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.mysql.servers.errors import ReplicationImpossibleError
from kingbus.mysql.servers.wire.tls import SourceTlsContextCache
from tests.support.issued import authority_file, issue


def test_a_new_client_certificate_is_used_for_the_next_connection(tmp_path: Path) -> None:
    """A broken one is told at once, also where no source is connected; the old one stays."""
    cert, key = issue(tmp_path)
    tls = TlsOptions(mode="verify-ca", ca=str(authority_file(tmp_path)), cert=str(cert), key=str(key))
    contexts = SourceTlsContextCache()
    first = contexts.get_tls_context(tls)
    assert contexts.get_tls_context(tls) is first
    issue(tmp_path)
    second = contexts.get_tls_context(tls)
    assert second is not first
    (state,) = contexts.states()
    assert (state.certificate_purpose, state.file, state.problem) == ("source", str(cert), "")

    key.write_text("")
    contexts.refresh([tls])
    contexts.refresh([tls])
    (state,) = contexts.states()
    assert f"{key} is empty" in state.problem
    assert contexts.get_tls_context(tls) is second
    contexts.refresh([])
    assert contexts.states() == []


def test_a_ca_file_can_be_a_pipe_that_is_readable_only_once(tmp_path: Path) -> None:
    """Such as a pipe; and one that is replaced meanwhile is not half of one and half of another."""
    text = authority_file(tmp_path).read_bytes()
    end, other = os.pipe()
    os.write(other, text)
    os.close(other)
    try:
        context = SourceTlsContextCache().get_tls_context(TlsOptions(mode="verify-ca", ca=f"/proc/self/fd/{end}"))
    finally:
        os.close(end)
    assert len(context.get_ca_certs()) == 1


def test_a_missing_tls_file_is_shown_in_the_status_and_fails_the_connection(tmp_path: Path) -> None:
    """Its status says so before it leads; a connection is refused with the file's name."""
    tls = TlsOptions(mode="verify-ca", ca=str(tmp_path / "missing.pem"))
    contexts = SourceTlsContextCache()
    contexts.refresh([tls, TlsOptions(mode="disabled", ca="x"), TlsOptions()])
    (state,) = contexts.states()
    assert "missing.pem: No such file" in state.problem
    with pytest.raises(ReplicationImpossibleError, match="No such file"):
        contexts.get_tls_context(tls)
    authority_file(tmp_path).rename(tmp_path / "missing.pem")
    contexts.refresh([tls])
    assert contexts.states() == []


@pytest.mark.parametrize(
    ("given", "mode"),
    [({"ca": "/ca.pem"}, "verify-ca"), ({"ca": "/ca.pem", "mode": "required"}, "required"), ({"ca": ""}, "preferred")],
)
def test_a_request_that_names_an_authority_and_no_mode_verifies_the_source(given: dict[str, str], mode: str) -> None:
    assert SourceTls.model_validate(given).mode == mode
