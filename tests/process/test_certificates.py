"""A real node whose admin API speaks HTTPS."""

import socket
import ssl
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus.base.security.authority import ClusterCertificateAuthority, public_key_fingerprint
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.main import run_cli_command
from kingbus.daemon.tls.certificates import NodeCertificateManager
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.issued import AUTHORITY, EXPIRED, authority_file, issue, issue_to_client
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[KingbusNode]:
    made = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    made.admin_url = made.admin_url.replace("http:", "https:")
    yield made
    made.kill9()


def client(node: KingbusNode, authority: ClusterCertificateAuthority) -> httpx.Client:
    context = ssl.create_default_context(cadata=authority.certificate())
    return httpx.Client(base_url=node.admin_url, verify=context, trust_env=False)


def status(node: KingbusNode, authority: ClusterCertificateAuthority) -> dict[str, Any]:
    with client(node, authority) as api:
        return api.get("/status").raise_for_status().json()["data"]


def test_expiring_replica_client_certificates_cause_a_warning() -> None:
    """From two weeks before: the first one by its name, the others as a number."""
    now, day = int(time.time()), 86400
    shown = [(now + 300 * day, "db1")]
    certificates = NodeCertificateManager((), replicas=lambda: shown)
    assert not list(map(str, certificates.problems()))
    shown.append((now + 9 * day, "db2"))
    (warning,) = map(str, certificates.problems())
    assert "replica db2 logged in with a certificate that expires 20" in warning
    shown.append((now + 8 * day, "db3"))
    (warning,) = map(str, certificates.problems())
    assert "2 replicas logged in with certificates that expire soon, the first is that of db3" in warning


def test_https_works_with_the_cluster_ca_and_no_certificate_file(node: KingbusNode, tmp_path: Path) -> None:
    """The cluster's authority vouches for the address in admin-url; metrics are there both ways."""
    secret = ClusterKeyring.generate_random_key()
    secret.store(tmp_path / "cluster.key")
    node.configure(cluster_key_file=str(tmp_path / "cluster.key"))
    authority = ClusterCertificateAuthority.derive_from_cluster_key(secret)

    assert node.start()["admin"] == node.admin_url
    (shown,) = [each for each in status(node, authority)["certificates"] if each["use"] == "admin"]
    assert (shown["file"], shown["problem"]) == (None, None)
    assert shown["expires"] > "2026"
    with client(node, authority) as api:
        assert api.get("/authority").json()["data"]["fingerprint"] == authority.fingerprint
        for scheme in ("http", "https"):
            found = api.get(f"{scheme}://127.0.0.1:{node.metrics_port}/metrics").text
            assert 'kingbus_certificate_expiry_timestamp_seconds{file="",use="admin"}' in found
    assert node.stop() == 0


def test_clients_with_the_old_ca_file_still_verify_nodes_after_ca_rotation(node: KingbusNode) -> None:
    """The node shows a certificate of the new one; what clients had in a file still verifies it."""
    node.start()
    open_client = httpx.Client(base_url=node.admin_url, verify=False, trust_env=False)
    with open_client as api:
        wait_for(lambda: api.get("/authority").is_success, what="the key of a new cluster")
        known = api.get("/authority").json()["data"]

    def issuer(trusted: str) -> str:
        context = ssl.create_default_context(cadata=trusted)
        address = ("127.0.0.1", int(node.admin_url.rpartition(":")[2]))
        with (
            socket.create_connection(address) as connected,
            context.wrap_socket(connected, server_hostname="127.0.0.1") as secured,
        ):
            return str(secured.getpeercert()["issuer"])  # type: ignore[index]

    (first, *_) = x509.load_pem_x509_certificates(known["certificate"].encode())
    trusted = first.public_bytes(Encoding.PEM).decode()
    wait_for(
        lambda: public_key_fingerprint(first.public_key())[:16] in issuer(trusted),
        what="its own",
        tolerate=(ssl.SSLError,),  # a new node begins with another certificate
    )
    context = ssl.create_default_context(cadata=trusted)
    with httpx.Client(base_url=node.admin_url, verify=context, trust_env=False) as api:
        for what in ("ca", "key"):
            before = issuer(trusted)
            api.post(f"/cluster/{what}/rotate").raise_for_status()
            wait_for(lambda before=before: issuer(trusted) != before, what="another certificate")
        told = api.get("/authority").json()["data"]
        assert told["fingerprint"][:16] in issuer(trusted)
        assert told["fingerprint"] != known["fingerprint"]
        assert len(told["former"]) == 2


def test_revoked_client_certificate_is_refused_by_admin_api_and_metrics(node: KingbusNode, tmp_path: Path) -> None:
    """Of the admin API and the metrics, though the file for them goes on naming its authority."""
    secret = ClusterKeyring.generate_random_key()
    secret.store(tmp_path / "cluster.key")
    file = authority_file(tmp_path, ClusterCertificateAuthority.derive_from_cluster_key(secret))
    node.configure(cluster_key_file=str(tmp_path / "cluster.key"), tls={"admin": {"client-ca": str(file)}})
    node.start()

    def known_as(name: str) -> httpx.Client:
        context = ssl.create_default_context(cafile=file)
        context.load_cert_chain(
            issue_to_client(tmp_path, name, authority=ClusterCertificateAuthority.derive_from_cluster_key(secret))
        )
        return httpx.Client(base_url=node.admin_url, verify=context, trust_env=False)

    metrics = f"https://127.0.0.1:{node.metrics_port}/metrics"
    with known_as("ana") as ana, known_as("stolen") as stolen:
        wait_for(lambda: "key announced" in node.output(), what="the key to be announced")
        assert stolen.get("/status").is_success
        assert stolen.get(metrics).is_success
        wanted = {"name": "stolen", "force": True}
        ana.request("DELETE", "/authority/certificates", json=wanted).raise_for_status()
        for _ in range(3):
            assert [stolen.get(each).status_code for each in ("/status", metrics)] == [403, 403]
            ana.post("/cluster/ca/rotate").raise_for_status()
        assert ana.get(metrics).is_success


def test_cluster_issued_client_certificate_authenticates_the_account_it_names(
    node: KingbusNode, tmp_path: Path
) -> None:
    """Of the account of its name, without any setting. Nobody is asked for one before."""
    secret = ClusterKeyring.generate_random_key()
    secret.store(tmp_path / "cluster.key")
    authority, token, ana = (
        ClusterCertificateAuthority.derive_from_cluster_key(secret),
        tmp_path / "token",
        tmp_path / "ana.pem",
    )
    token.write_text("a-token\n")
    node.configure(cluster_key_file=str(tmp_path / "cluster.key"), auth={"token-file": str(token)})
    node.start()
    ca = str(authority_file(tmp_path, authority))

    def run(words: str, *credentials: str | Path) -> tuple[int, str]:
        done = node.command(*words.split(), "--ca", ca, *map(str, credentials))
        return done.returncode, done.stderr

    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(issue_to_client(tmp_path, "eve"))
    with httpx.Client(base_url=node.admin_url, verify=context, trust_env=False) as eve:
        assert eve.get("/health").is_success, "another authority issued it, and nobody looks"

    administrator = ("--token-file", token)
    wait_for(lambda: not run("user create ana --role operate", *administrator)[0], what="a leader")
    assert run("source stop", "--cert", ana)[0] == 2
    assert run(f"ca issue ana --to {ana}", *administrator) == (0, "")
    wait_for(lambda: not run("source stop", "--cert", ana)[0], what="the certificate to count")
    code, told = run("user list", "--cert", ana)
    assert (code, "ana has the role operate" in told) == (1, True)
    kept = {"KINGBUS_LOGINS": str(tmp_path / "logins.json")}
    for words in (["login", node.admin_url, "--ca", ca, "--cert", str(ana)], ["source", "stop"]):
        done = run_kingbus(*words, environment=kept)
        assert done.returncode == 0, done.stderr
    assert run("ca revoke ana", *administrator) == (0, "revoked the certificates of /CN=ana\n")
    assert run("source stop", "--cert", ana)[0] == 1

    for number, (changes, holds) in enumerate(
        (
            (["user set ana --new-password"], False),
            (["user set ana --role admin"], True),
            (["user drop ana", "user create ana --role operate"], False),
        )
    ):
        file = tmp_path / f"ana{number}.pem"
        for words in (f"ca issue ana --to {file}", *changes):
            assert run(words, *administrator)[0] == 0
        assert (run("source stop", "--cert", file)[0] == 0) is holds, changes


def test_new_certificate_files_are_loaded_without_a_restart(node: KingbusNode, tmp_path: Path) -> None:
    """A broken or expired one is not: log and status say so, and the old one stays."""
    names = ["127.0.0.1"]
    cert, key = issue(tmp_path, names=names)
    node.configure(tls={"admin": {"cert": str(cert), "key": str(key)}})
    node.start()

    def shown() -> dict[str, Any]:
        told = status(node, AUTHORITY)
        return next(each for each in told["certificates"] if each["use"] == "admin")

    first = shown()
    assert (first["file"], first["problem"]) == (str(cert), None)
    issue(tmp_path, names=names, shift=EXPIRED)
    # While only one of the two files is written, there may be another problem.
    wait_for(lambda: "expired" in (shown()["problem"] or ""), what="the problem with its expiry")
    assert f"{cert} expired" in status(node, AUTHORITY)["warnings"][0]
    assert "certificate files cannot be used" in node.output()
    issue(tmp_path, names=names, shift=timedelta(minutes=-1))
    wait_for(lambda: shown()["problem"] is None, what="the good one")
    assert shown()["expires"] != first["expires"]
    assert node.stop() == 0


def test_cli_commands_verify_the_nodes_certificate_using_the_cluster_key_without_a_ca(
    node: KingbusNode, tmp_path: Path
) -> None:
    """`join`, `storage repair` and `leave` need no --ca; who has another key is refused."""
    secret, other = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    files = tmp_path / "cluster.key", tmp_path / "other.key"
    secret.store(files[0])
    other.store(files[1])
    node.configure(cluster_key_file=str(files[0]))
    node.start()
    authority = ClusterCertificateAuthority.derive_from_cluster_key(secret)
    wait_for(lambda: status(node, authority)["role"] == "leader", what="a leader")
    second = KingbusNode("n2", tmp_path / "n2", settings=SMALL)
    second.admin_url = second.admin_url.replace("http:", "https:")
    second.configure(cluster_key_file=str(files[1]))
    second.launch(via=node.admin_url, learner=True)
    assert second.wait_end() == 1
    assert f"its certificate is not signed by the authority of the cluster key {files[1]}" in (second.output())
    second.kill9()

    second.configure(cluster_key_file=str(files[0]))
    try:
        second.start(via=node.admin_url, learner=True)
        second.stop()
        for file, code in ((files[1], 1), (files[0], 0)):
            words = ("--data-dir", str(second.data_dir), "--cluster-key-file", str(file))
            repaired = run_kingbus("storage", "repair", *words, "--from", node.admin_url)
            assert repaired.returncode == code, repaired
        second.start()
        with client(second, authority) as api:
            wait_for(lambda: api.get("/ready").is_success, what="n2 to know its leader")
        left = run_kingbus("leave", "--config", str(second.config_file))
        assert left.returncode == 0, left
        assert second.wait_end() == 0
    finally:
        second.kill9()
    with client(node, authority) as api:
        assert [each["name"] for each in api.get("/members").json()["data"]] == ["n1"]


@pytest.mark.thorough
def test_local_cli_commands_still_verify_the_node_after_many_ca_rotations(
    node: KingbusNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """They have the cluster key, which does not say which generation is in use."""
    monkeypatch.setenv("KINGBUS_LOGINS", str(tmp_path / "logins.json"))
    node.start()
    with httpx.Client(base_url=node.admin_url, verify=False, trust_env=False) as api:
        for _ in range(10):
            wait_for(lambda: api.post("/cluster/ca/rotate").is_success, what="a rotation")
    present = ClusterCertificateAuthority.derive_from_cluster_key(
        ClusterKeyring.load(node.data_dir / "cluster.key"), 11
    )
    own = ["--config", str(node.config_file)]
    wait_for(
        lambda: run_cli_command(["ca", "show", *own]) == 0 and present.fingerprint in capsys.readouterr().out,
        what="the present fingerprint",
    )
    assert run_cli_command(["login", *own]) == 0
