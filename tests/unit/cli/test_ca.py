"""`kingbus ca issue`: a certificate for a client, whose key never leaves the machine."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from kingbus.base.pb.command_pb2 import Command
from kingbus.base.security.authority import ClusterCertificateAuthority, MemberCertificateIdentity
from kingbus.base.security.certificate_files import read_certificate_and_key
from kingbus.base.security.requirement import ConnectionTlsProperties
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.cli.main import run_cli_command
from tests.support.admin.running_api import RunningApi


@pytest.fixture(autouse=True)
def announced(api: RunningApi) -> None:
    """The log has the cluster key."""
    api.pair.shared.state.apply(1, Command(cluster_key=api.pair.secret.announce()))


def test_ca_issue_writes_a_signed_client_certificate_that_only_its_owner_can_read(
    api: RunningApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """One file, for the owner only. It names no member, and a second one needs another file."""
    file = tmp_path / "replica.pem"
    issued = ["ca", "issue", "replica-1", "--to", str(file)]
    assert run_cli_command([*issued, "--ttl", "30d"]) == 0
    assert "/CN=replica-1" in capsys.readouterr().out
    assert file.stat().st_mode & 0o777 == 0o600
    (made,) = read_certificate_and_key(file, file).chain
    assert made.not_valid_after_utc - datetime.now(UTC) < timedelta(days=30)
    signer = x509.load_pem_x509_certificate(
        ClusterCertificateAuthority.derive_from_cluster_key(api.pair.secret).certificate().encode()
    )
    made.verify_directly_issued_by(signer)
    assert MemberCertificateIdentity.from_certificate(made.public_bytes(Encoding.DER)) is None

    assert run_cli_command(issued) == 2
    assert f"--to {file}: File exists" in capsys.readouterr().err
    assert read_certificate_and_key(file, file).chain == (made,)


def test_ca_issue_creates_a_valid_certificate_for_a_previously_revoked_name(
    api: RunningApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first one is refused from then on, and the second one is valid."""
    shown = []
    for number in range(2):
        file = tmp_path / f"{number}.pem"
        assert run_cli_command(["ca", "issue", "app", "--to", str(file)]) == 0
        (made,) = read_certificate_and_key(file, file).chain
        begins = made.not_valid_before_utc
        assert begins < datetime.now(UTC)
        issuer = f"/CN={made.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value}"
        shown.append(
            ConnectionTlsProperties(
                name="app", issuer=issuer, certificate_serial_number=made.serial_number, has_verified_certificate=True
            )
        )
        if not number:
            assert run_cli_command(["ca", "revoke", "app"]) == 0
    revoked = RevokedClientCertificates.from_key_announcement(api.pair.shared.state.cluster_key)
    assert [revoked.is_certificate_revoked(each) for each in shown] == [True, False]
    capsys.readouterr()
    assert run_cli_command(["ca", "revoked"]) == 0
    assert capsys.readouterr().out.splitlines()[1].startswith("app   20")


def test_revoking_a_name_without_a_certificate_fails_unless_forced(
    api: RunningApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A typing error would leave the right one valid. Who knows better may insist."""
    assert run_cli_command(["ca", "issue", "app", "--to", str(tmp_path / "app.pem"), "--ttl", "30d"]) == 0
    assert run_cli_command(["ca", "revoke", "ap"]) == 1
    assert "no valid certificate was issued to ap" in capsys.readouterr().err
    assert not api.pair.shared.state.cluster_key.revoked
    assert run_cli_command(["ca", "issued"]) == 0
    name, expires, is_outdated = capsys.readouterr().out.splitlines()[1].split()
    assert (name, expires[:2], is_outdated) == ("app", "20", "no")
    for words in (["ap", "--force"], ["app"], ["app"]):
        assert run_cli_command(["ca", "revoke", *words]) == 0
    capsys.readouterr()
    for words, names in ((["issued"], []), (["revoked"], ["ap", "app"])):
        assert run_cli_command(["ca", *words, "--json"]) == 0
        assert [each["name"] for each in json.loads(capsys.readouterr().out)] == names


def test_ca_rotate_names_the_clients_that_need_new_certificates(
    api: RunningApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_cli_command(["ca", "issue", "app", "--to", str(tmp_path / "app.pem")]) == 0
    assert run_cli_command(["ca", "rotate"]) == 0
    assert "issue new certificates to app" in capsys.readouterr().err
    assert run_cli_command(["ca", "rotate"]) == 1
    assert "would end the certificates of clients: app" in capsys.readouterr().err
    assert run_cli_command(["ca", "rotate", "--force"]) == 0
    assert api.pair.shared.state.cluster_key.generation == 3


def test_a_refused_ca_issue_leaves_no_certificate_file(
    api: RunningApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "replica.pem"
    assert run_cli_command(["ca", "issue", "a/CN=b", "--to", str(file), "--admin", api.url]) == 1
    assert "name" in capsys.readouterr().err
    assert run_cli_command(["ca", "issue", "a", "--to", str(file), "--ttl", "soon"]) == 2
    assert "--ttl soon" in capsys.readouterr().err
    assert not file.exists()


def test_client_certificate_name_is_tracked_until_its_last_certificate_expires(api: RunningApi, tmp_path: Path) -> None:
    """Otherwise it could not be revoked, and a rotation would end it without a word."""
    expires = []
    for ttl in ("30d", "1m"):
        assert run_cli_command(["ca", "issue", "app", "--to", str(tmp_path / ttl), "--ttl", ttl]) == 0
        (noted,) = api.pair.shared.state.cluster_key.issued
        expires.append(noted.expires)
    assert expires[0] == expires[1]
