"""Commands over HTTPS: whom they trust, and what a login spares them."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.security.authority import ClusterCertificateAuthority, TrustedAuthorities, write_ca_generation_file
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.common import logins
from kingbus.cli.common.logins import StoredClusterLogin
from kingbus.cli.common.trust import build_admin_tls_settings
from kingbus.cli.login import _add_cluster_ca_to_trusted, _parse_ec_certificates
from kingbus.cli.main import run_cli_command
from kingbus.cluster.storage.layout import CERTIFICATE_AUTHORITY_FILE, CLUSTER_KEY_FILE
from tests.support.admin.running_api import RunningApi
from tests.support.issued import AUTHORITY, EXPIRED, OTHER_AUTHORITY, authority_file, issue

Captured = pytest.CaptureFixture[str]
TOKEN = "secret-of-the-api"


@pytest.fixture
def secure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningApi]:
    """With a certificate of the cluster's authority, and a token."""
    monkeypatch.setenv("KINGBUS_LOGINS", str(tmp_path / "own" / "logins.json"))
    with RunningApi(TOKEN, tmp_path / "node") as running:
        yield running


@pytest.fixture
def token(tmp_path: Path) -> str:
    file = tmp_path / "token"
    file.write_text(TOKEN + "\n")
    return str(file)


def failed(arguments: list[str], code: int, capsys: Captured) -> str:
    """The one line of a command that must fail with this code."""
    assert run_cli_command(arguments) == code
    found = capsys.readouterr()
    assert found.err.count("\n") == 1, found.err
    return found.err


def test_the_nodes_certificate_is_verified_against_the_given_ca(
    secure: RunningApi, token: str, tmp_path: Path, capsys: Captured
) -> None:
    """By --ca or KINGBUS_CA; otherwise nothing is sent, and the message says what to do."""
    asked = ["status", "--admin", secure.url, "--token-file", token]
    assert "kingbus login" in failed(asked, 1, capsys)
    ca = authority_file(tmp_path, ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret))
    assert run_cli_command([*asked, "--ca", str(ca)]) == 0
    capsys.readouterr()
    wrong = authority_file(tmp_path / "node", OTHER_AUTHORITY)
    assert f"is not signed by {wrong}" in failed([*asked, "--ca", str(wrong)], 1, capsys)
    address = secure.url.replace("localhost", "127.0.0.1")
    there = ["status", "--admin", address, "--ca", str(ca)]
    assert "is for another host" in failed(there, 1, capsys)
    plain = ["status", "--admin", secure.url.replace("https", "http")]
    assert "this port uses HTTPS" in failed(plain, 1, capsys)


def test_unusable_certificate_files_are_reported_with_option_and_file_name(
    secure: RunningApi, tmp_path: Path, capsys: Captured
) -> None:
    """The option and the file are named, before anybody is asked."""
    cert, key = issue(tmp_path, shift=EXPIRED)
    asked = ["status", "--admin", secure.url]
    assert f"--ca: {key} holds a private key" in failed([*asked, "--ca", str(key)], 2, capsys)
    assert f"--ca: {cert} expired" in failed([*asked, "--ca", str(cert)], 2, capsys)
    assert f"--cert: {cert} holds a certificate" in failed([*asked, "--cert", str(cert)], 2, capsys)
    assert "--cert is needed" in failed([*asked, "--key", str(key)], 2, capsys)


def test_saved_login_lets_commands_run_without_url_ca_or_token_options(
    secure: RunningApi, token: str, tmp_path: Path, capsys: Captured
) -> None:
    """The authority is known by its fingerprint; only the owner can read what is stored."""
    authority = ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret)
    login = ["login", secure.url, "--token-file", token]
    assert "--fingerprint" in failed(login, 2, capsys)
    wrong = failed([*login, "--fingerprint", "ab" * 32], 2, capsys)
    assert authority.fingerprint in wrong
    file = tmp_path / "own" / "logins.json"
    assert not file.exists()

    assert run_cli_command([*login, "--fingerprint", f"SHA256:{authority.fingerprint.upper()}"]) == 0
    assert file.stat().st_mode & 0o777 == 0o600
    capsys.readouterr()
    assert run_cli_command(["status"]) == 0
    other = tmp_path / "other"
    other.write_text("ana:x")
    assert f"{other} must have" in failed(["status", "--token-file", str(other)], 1, capsys)
    assert run_cli_command(["ca", "show", "--json"]) == 0
    told = capsys.readouterr().out
    assert authority.fingerprint in told
    assert TOKEN not in told

    file.chmod(0o644)
    assert "can be read by other users" in failed(["status"], 2, capsys)
    file.chmod(0o600)
    assert run_cli_command(["logout"]) == 0
    assert json.loads(file.read_text()) == {"logins": []}


def test_status_falls_back_to_another_member_when_the_login_url_is_down(
    secure: RunningApi, token: str, tmp_path: Path, capsys: Captured
) -> None:
    """If the login's own is down. What concerns one node is asked of no other."""
    ca = authority_file(tmp_path, ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret))
    assert run_cli_command(["login", secure.url, "--ca", str(ca), "--token-file", token]) == 0
    (login,) = logins.load_stored_logins().all
    down = "https://localhost:1"
    logins.write_logins_file(logins.StoredClusterLogins(all=(replace(login, urls=(down, secure.url)),)))
    capsys.readouterr()
    assert run_cli_command(["status"]) == 0
    assert "2 of 2 members up" in capsys.readouterr().out
    stale = logins.StoredClusterLogins(all=(replace(login, urls=(down, secure.url)),))
    logins.write_logins_file(stale)  # the pair does not announce the URL at which it answers
    assert run_cli_command(["doctor"]) < 2
    assert f"going on with {secure.url}" in capsys.readouterr().err
    logins.write_logins_file(stale)
    assert run_cli_command(["channel", "add", "east"]) == 0
    capsys.readouterr()
    for words in (["server", "stop"], ["server", "status"], ["config", "reload"]):
        logins.write_logins_file(stale)
        assert f"--admin {secure.url}" in failed(words, 1, capsys)
    assert run_cli_command(["status", "--check", "--admin", down]) == 2


def test_login_accepts_a_ca_file_and_a_token_file(
    secure: RunningApi, token: str, tmp_path: Path, capsys: Captured
) -> None:
    """What `ca show` prints; a wrong token stores nothing."""
    ca = authority_file(tmp_path, ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret))
    assert "token" in failed(["login", secure.url, "--ca", str(ca)], 1, capsys)
    assert run_cli_command(["login", secure.url, "--ca", str(ca), "--token-file", token]) == 0
    capsys.readouterr()
    assert run_cli_command(["ca", "show"]) == 0
    ca.write_text(capsys.readouterr().out)
    assert run_cli_command(["logout", secure.url]) == 0
    shown = ["status", "--admin", secure.url, "--token-file", token, "--ca", str(ca)]
    assert run_cli_command(shown) == 0


def test_saved_credentials_are_sent_only_to_members_of_their_own_cluster(
    secure: RunningApi, tmp_path: Path, capsys: Captured
) -> None:
    """The latest login serves for members that it does not name, but not for another cluster."""
    own = ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret).certificate()
    elsewhere = StoredClusterLogin(urls=("https://10.0.0.1:9595",), authorities=own, is_own=True, token=TOKEN)
    logins.write_logins_file(logins.StoredClusterLogins(all=(elsewhere,)))
    asked = ["status", "--admin", secure.url]
    assert run_cli_command(asked) == 0
    capsys.readouterr()
    ca = authority_file(tmp_path, ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret))
    assert "this needs a bearer token" in failed([*asked, "--ca", str(ca)], 1, capsys)


def test_login_on_a_member_takes_its_credentials_from_the_node_config(
    secure: RunningApi, token: str, tmp_path: Path, capsys: Captured
) -> None:
    """By the node's configuration; a certificate of the operator's own needs its authority."""
    (tmp_path / "data").mkdir()
    key = tmp_path / "data" / CLUSTER_KEY_FILE
    node = tmp_path / "node.yaml"
    node.write_text(
        f"{{name: n2, peer-url: 'http://localhost:1', admin-url: '{secure.url}', "
        f"data-dir: {key.parent}, auth: {{token-file: {token}}}}}"
    )
    secure.pair.secret.store(key)
    assert run_cli_command(["login", "--config", str(node)]) == 0
    capsys.readouterr()
    assert run_cli_command(["member", "list"]) == 0

    ClusterKeyring.from_key_bytes(b"o" * 32).store(key)
    cert, private = (tmp_path / "node" / name for name in ("issued.pem", "issued.key"))
    own = f", tls: {{admin: {{cert: {cert}, key: {private}}}}}}}"
    node.write_text(node.read_text().removesuffix("}") + own)
    refused = failed(["login", "--config", str(node)], 1, capsys)
    assert f"--ca must name the authority that signed {cert}" in refused


def test_login_works_when_the_key_file_already_contains_the_next_cluster_key(
    secure: RunningApi, token: str, tmp_path: Path
) -> None:
    """The next key is already the first one in the file, and the cluster still has the other."""
    keys, node = tmp_path / CLUSTER_KEY_FILE, tmp_path / "node.yaml"
    secure.pair.secret.with_new_encryption_key(ClusterKeyring.generate_random_key()).store(keys)
    node.write_text(
        f"{{name: n2, peer-url: 'http://localhost:1', admin-url: '{secure.url}', "
        f"data-dir: {tmp_path}/data, cluster-key-file: {keys}, auth: {{token-file: {token}}}}}"
    )
    assert run_cli_command(["login", "--config", str(node)]) == 0


def test_a_key_that_was_rotated_away_is_not_trusted(tmp_path: Path) -> None:
    old, new = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    (data := tmp_path / "data").mkdir()

    def trusted(folder: Path) -> list[ClusterKeyring]:
        old.with_new_encryption_key(new).store(file := folder / CLUSTER_KEY_FILE)
        known = dict(_parse_ec_certificates(build_admin_tls_settings(None, [file], data).authorities))
        return [key for key in (old, new) if TrustedAuthorities(secret=key).authority.fingerprint in known]

    assert trusted(data) == [new]
    for current, expected in (old, [old, new]), (new, [new]):
        write_ca_generation_file(data / CERTIFICATE_AUTHORITY_FILE, TrustedAuthorities(secret=current))
        assert trusted(tmp_path) == expected


def test_login_trusts_both_the_operators_ca_and_the_cluster_ca() -> None:
    """While the operator's own are brought to one after the other, a login is for all of them."""
    told = {"former": [], "fingerprint": AUTHORITY.fingerprint, "certificate": AUTHORITY.certificate()}
    own = OTHER_AUTHORITY.certificate()
    both = _add_cluster_ca_to_trusted(ClientTls(authorities=own), told).authorities
    assert both == own + AUTHORITY.certificate()
    assert _add_cluster_ca_to_trusted(ClientTls(), told).authorities == ""  # those of the system


def test_the_token_is_not_sent_over_http_to_a_url_that_the_login_does_not_list(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    """Over HTTP nothing proves that it is one, so the token is not sent; the message says why."""
    monkeypatch.setenv("KINGBUS_LOGINS", str(tmp_path / "logins.json"))
    with RunningApi(TOKEN) as plain:
        asked = ["status", "--admin", plain.url]
        assert "does not know" not in failed(asked, 1, capsys)
        login = StoredClusterLogin(urls=("http://10.0.0.1:9595",), token=TOKEN)
        logins.write_logins_file(logins.StoredClusterLogins(all=(login,)))
        assert f"does not know {plain.url}: " in failed(asked, 1, capsys)
        assert logins.load_stored_logins().all == (login,)
