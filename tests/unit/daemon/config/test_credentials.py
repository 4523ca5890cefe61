"""Passwords and tokens of a configuration."""

from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.daemon import config
from kingbus.daemon.config.credentials import find_secret_loading_problems, read_credentials
from kingbus.daemon.startup.options import options_of
from tests.support.certificates import certificate
from tests.support.issued import EXPIRED, OTHER_AUTHORITY, authority_file, issue, issue_to_client

Check = Callable[[config.Config], Iterable[ConfigProblem]]

SOURCE, SERVER = "KINGBUS_SOURCE_PASSWORD", "KINGBUS_SERVER_PASSWORD"


def parsed(**more: object) -> config.Config:
    sections = {key.replace("_", "-"): value for key, value in more.items()}
    return config.parse({"name": "n", "peer-url": "http://h:1", "data-dir": "d"} | sections)


def test_secret_file_overrides_the_environment_and_may_be_empty(tmp_path: Path) -> None:
    """The variable stands for a file that is not named; an empty password is one."""
    file = tmp_path / "password"
    file.write_text("\n")
    source = {"addr": "h:1", "user": "u"}
    server = {"addr": "127.0.0.1:3390", "user": "r"}

    found, problems = read_credentials(
        parsed(source=source | {"password-file": str(file)}, server=server), {SOURCE: "x", SERVER: "y"}
    )

    assert problems == []
    assert found.source_password is not None
    assert found.source_password.reveal() == ""
    assert found.server_password is not None
    assert found.server_password.reveal() == "y"
    assert (found.token, found.read_token) == (None, None)


def test_password_that_is_not_valid_utf8_is_rejected() -> None:
    """It could not be sent to the source."""
    source = {"addr": "h:1", "user": "u"}
    server = {"addr": "127.0.0.1:3390", "user": "r"}
    _, problems = read_credentials(parsed(source=source, server=server), {SOURCE: "caf\udce9", SERVER: "caf\udce9"})
    assert [each.message for each in problems] == [f"{variable} is not valid UTF-8" for variable in (SOURCE, SERVER)]


def test_startup_reports_all_credential_problems_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file that cannot be read does not hide a password that is missing elsewhere."""
    monkeypatch.delenv(SERVER, raising=False)
    empty = tmp_path / "empty"
    empty.write_text("")
    wanted = parsed(
        source={"addr": "h:1", "user": "u", "password-file": str(tmp_path / "none")},
        server={"addr": "127.0.0.1:3390", "user": "r"},
        auth={"token-file": str(empty), "read-token-file": str(tmp_path / "none")},
    )

    with pytest.raises(ConfigError) as caught:
        options_of(wanted)

    assert [problem.key for problem in caught.value.problems] == [
        "source.password-file",
        "server.password-file",
        "auth.token-file",
        "auth.read-token-file",
    ]


def test_archive_keys_are_read_from_files_or_the_environment(tmp_path: Path) -> None:
    """From files or the environment, and then both; without any the node's role counts."""
    file = tmp_path / "access"
    file.write_text("access\n")
    archive = {"to": "s3://bucket/place", "access-key-file": str(file)}
    _, problems = read_credentials(parsed(archive=archive), {})
    assert [problem.key for problem in problems] == ["archive.secret-key-file"]
    assert "KINGBUS_ARCHIVE_SECRET_KEY" in problems[0].message
    environment = {"KINGBUS_ARCHIVE_ACCESS_KEY": "other", "KINGBUS_ARCHIVE_SECRET_KEY": "secret"}
    found, problems = read_credentials(parsed(archive=archive), environment)
    assert problems == []
    assert found.archive_access_key is not None
    assert found.archive_access_key.reveal() == "access"
    assert found.archive_secret_key is not None
    assert found.archive_secret_key.reveal() == "secret"
    for to in ("/mnt/archive", "s3://bucket/place"):
        found, problems = read_credentials(parsed(archive={"to": to}), {})
        assert problems == []
        assert found.archive_access_key is None


def test_a_missing_or_empty_archive_key_is_reported_at_its_config_key(tmp_path: Path) -> None:
    """Each problem is told once, where it is."""
    empty = tmp_path / "empty"
    empty.write_text("")
    archive = {"to": "s3://bucket/place", "access-key-file": str(empty), "secret-key-file": str(tmp_path / "missing")}
    _, problems = read_credentials(parsed(archive=archive), {})
    assert sorted(problem.key for problem in problems) == ["archive.access-key-file", "archive.secret-key-file"]
    environment = {"KINGBUS_ARCHIVE_SECRET_KEY": "secret"}
    _, problems = read_credentials(parsed(archive={"to": "s3://bucket/place"}), environment)
    assert [problem.key for problem in problems] == ["archive.access-key-file"]


def test_the_listeners_certificate_is_loaded_with_its_key_and_validated(tmp_path: Path) -> None:
    """It is loaded with its key; what may be wrong with the two is told, with the file."""
    cert, key = certificate(tmp_path)
    other = tmp_path / "other"
    sealed = tmp_path / "sealed"
    for directory, passphrase in ((other, b""), (sealed, b"hunter2")):
        directory.mkdir()
        certificate(directory, passphrase)

    def told(cert: Path, key: Path) -> list[tuple[str, str]]:
        wanted = parsed(tls={"server": {"cert": str(cert), "key": str(key)}})
        found, problems = read_credentials(wanted, {})
        assert (found.server_pair is None) == bool(problems)
        return [(problem.key, problem.message) for problem in problems]

    assert told(cert, key) == []
    chain = tmp_path / "chain.pem"
    chain.write_bytes(cert.read_bytes() + (other / "certificate.pem").read_bytes())
    found, _ = read_credentials(parsed(tls={"server": {"cert": str(chain), "key": str(key)}}), {})
    first = x509.load_pem_x509_certificate(cert.read_bytes())
    assert found.server_pair is not None
    assert found.server_pair.value.fingerprint == first.fingerprint(hashes.SHA256())
    (missing,) = told(cert, tmp_path / "none")
    assert missing == ("tls.server.key", f"{tmp_path / 'none'}: No such file or directory")
    (mixed,) = told(cert, other / "key.pem")
    assert mixed == ("tls.server", f"{cert} and {other / 'key.pem'} are not a certificate and its key")
    ((where, why),) = told(sealed / "certificate.pem", sealed / "key.pem")
    assert where == "tls.server.key"
    assert "passphrase" in why


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ({"mode": "maybe"}, "tls.server.mode"),
        ({"key": "x"}, "tls.server.cert"),
    ],
)
def test_contradictory_listener_tls_settings_are_refused(settings: dict[str, object], key: str) -> None:
    """One problem, at this key."""
    with pytest.raises(ConfigError) as caught:
        parsed(tls={"server": settings})
    assert [problem.key for problem in caught.value.problems] == [key]


def test_the_admin_api_certificate_must_match_the_host_of_the_admin_url(tmp_path: Path) -> None:
    """It must be for the host of admin-url; a check also tells what is not valid now."""
    cert, key = issue(tmp_path, names=["n1.example"])
    old, old_key = issue(tmp_path, names=["n1.example"], shift=EXPIRED, name="old")

    def told(check: Check, host: str, **tls: Path) -> list[tuple[str, str]]:
        files = {name.replace("_", "-"): str(path) for name, path in tls.items()}
        wanted = parsed(admin_url=f"https://{host}:9595", tls={"admin": files})
        return [(problem.key, problem.message) for problem in check(wanted)]

    def starting(wanted: config.Config) -> list[ConfigProblem]:
        return read_credentials(wanted, {})[1]

    def checked(wanted: config.Config) -> list[ConfigProblem]:
        return find_secret_loading_problems(wanted, {})

    assert told(checked, "n1.example", cert=cert, key=key, client_ca=cert) == []
    unfit = ("tls.admin.cert", f"{cert} is for n1.example, not for n2.example")
    assert told(starting, "n2.example", cert=cert, key=key) == [unfit]
    assert told(starting, "n1.example", cert=old, key=old_key) == [], "other work goes on"
    ((where, why),) = told(checked, "n1.example", cert=old, key=old_key)
    assert where == "tls.admin"
    assert why.startswith(f"{old} expired on")
    ((where, why),) = told(starting, "n1.example", client_ca=key)
    assert (where, why) == ("tls.admin.client-ca", f"{key} holds a private key, not a certificate")


def test_config_check_validates_the_tls_files_for_the_source(tmp_path: Path) -> None:
    """They are read when a source is connected, which may be much later."""
    cert, _ = issue(tmp_path)
    _, other_key = issue(tmp_path, name="other")
    source = {"addr": "h:1", "user": "u"}
    tls = {"cert": str(cert), "key": str(other_key)}
    for wanted, key in (
        (parsed(source=source | {"tls": tls}), "source.tls"),
        (parsed(source=source, tls={"source": tls}), "tls.source"),
    ):
        assert read_credentials(wanted, {})[1] == []
        (problem,) = find_secret_loading_problems(wanted, {})
        assert problem.key == key
        assert "are not a certificate and its key" in problem.message


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ({"admin-url": "http://h:1", "tls": {"admin": {"names": "x"}}}, "tls.admin"),
        ({"admin-url": "https://h:1", "tls": {"admin": {"cert": "x"}}}, "tls.admin.key"),
        ({"admin-url": "https://h:1", "tls": {"admin": {"names": "a b"}}}, "tls.admin.names"),
        ({"admin-url": "https://h\u00fc:1"}, "admin-url"),
    ],
)
def test_contradictory_https_settings_are_refused(settings: dict[str, object], key: str) -> None:
    """One problem, at this key."""
    with pytest.raises(ConfigError) as caught:
        config.parse({"name": "n", "peer-url": "http://h:2", "data-dir": "d"} | settings)
    assert [problem.key for problem in caught.value.problems] == [key]


def test_peer_tls_certificate_key_and_ca_files_are_validated(tmp_path: Path) -> None:
    """The certificate must be for the host that others dial; all three files are read."""
    cert, key = issue(tmp_path, names=("n1.example",))
    ca = authority_file(tmp_path)

    def problems(host: str, **files: Path) -> list[tuple[str, str]]:
        named = {"ca": ca, "cert": cert, "key": key} | files
        section = {"peer": {name: str(path) for name, path in named.items()}}
        found = find_secret_loading_problems(parsed(tls=section, peer_url=f"http://{host}:1"), {})
        return [(each.key, each.message) for each in found]

    assert problems("n1.example") == []
    unfit = ("tls.peer.cert", f"{cert} is for n1.example, not for n2.example")
    assert problems("n2.example") == [unfit]
    swapped = ("tls.peer", f"{key} holds the key and {cert} the certificate: swap them")
    assert problems("n1.example", cert=key, key=cert) == [swapped]
    assert problems("n1.example", ca=key) == [("tls.peer.ca", f"{key} holds a private key, not a certificate")]


def test_a_peer_certificate_not_signed_by_the_configured_ca_causes_a_warning(tmp_path: Path) -> None:
    """They can be used, so it is a warning: another authority, or no authority at all."""
    cert, key = issue(tmp_path)
    ca = authority_file(tmp_path)
    (tmp_path / "node").mkdir()
    other = authority_file(tmp_path / "node", OTHER_AUTHORITY)

    def warnings(authorities: Path) -> list[str]:
        files = {"ca": str(authorities), "cert": str(cert), "key": str(key)}
        config = parsed(tls={"peer": files}, peer_url="http://localhost:1")
        return list(read_credentials(config, {})[0].warnings())

    assert warnings(ca) == []
    (unsigned,) = warnings(other)
    assert f"tls.peer: {cert} is not signed by an authority in {other}" in unsigned
    leaf, unsigned = warnings(cert)
    assert f"tls.peer.ca: {cert} has the certificate of a server or client" in leaf
    assert "is not signed" in unsigned


def test_reload_keeps_the_server_certificate_if_the_new_one_lacks_server_auth(tmp_path: Path) -> None:
    """A node still starts with one, because replicas need not verify it."""
    cert, key = issue(tmp_path)
    wanted = parsed(tls={"server": {"cert": str(cert), "key": str(key)}})
    kept = read_credentials(wanted, {})[0].server_pair
    assert kept is not None
    text = issue_to_client(tmp_path).read_text()
    for file in (cert, key):
        file.write_text(text)
    unfit = f"{cert} is not for servers: its extendedKeyUsage lacks serverAuth"
    assert [kept.refresh(), kept.refresh()] == [False, False]
    assert kept.problem == f"{unfit}; the new certificate file is ignored, and the previous one is still used"
    credentials, problems = read_credentials(wanted, {})
    assert (problems, list(credentials.warnings())) == ([], [f"tls.server: {unfit}"])
