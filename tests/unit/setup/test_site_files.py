"""The files that `setup prepare` writes are complete, and are read back strictly."""

import io
import subprocess
import tarfile
from dataclasses import replace

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.main import run_cli_command
from kingbus.daemon.config import loading
from kingbus.setup.folder import bundle, contents, templates
from kingbus.setup.folder.bundle import Bundle
from kingbus.setup.folder.contents import Archive
from kingbus.setup.folder.site import SITE_FILE, Node, SetupError, Site
from tests.support import installations

KEY = ClusterKeyring.generate_random_key()
CA = TrustedAuthorities(secret=KEY).accepted_authorities_pem()
HOSTS = [f"127.0.0.{number}" for number in range(1, 5)]
SITE = contents.generate_site(
    KEY,
    flavor="mysql",
    servers=[Address(host=host, port=3307) for host in HOSTS],
    nodes=[Node(name=host, host=host) for host in HOSTS[1:]],
    user="guard",
    target_tls="verify-ca",
)


def build(archive=None):
    return contents.build_bundle(SITE, SITE.nodes[0], key=KEY, ca=CA, reserve=5 << 30, archive=archive, target_ca=CA)


def read(data):
    return Bundle.read(io.BytesIO(data), what="db1.bundle")


def test_site_is_loaded_as_it_was_saved_unless_it_is_damaged(tmp_path):
    (tmp_path / SITE_FILE).write_text(SITE.to_json())
    assert Site.load(tmp_path) == SITE
    assert SITE.admin.name != SITE.guard_admin.name
    for text in ("", "[]", '{"format": 1}'):
        (tmp_path / SITE_FILE).write_text(text)
        with pytest.raises(SetupError, match="is damaged"):
            Site.load(tmp_path)


@pytest.mark.parametrize(
    "archive",
    [
        Archive(to="/mnt/my archive: #1"),
        Archive(
            to="s3://logs/shop",
            endpoint="https://127.0.0.1:9000",
            files={bundle.ARCHIVE_ACCESS_KEY: "a", bundle.ARCHIVE_SECRET_KEY: "b"},
        ),
    ],
)
def test_bundle_configures_a_node_for_production(archive):
    files = read(build(archive).pack()).files
    config = loading.parse_text(files[bundle.NODE_CONFIG].decode())
    assert config.admin_url.is_https and config.auth.accounts
    assert (config.reserve_data_size, len(config.initial_cluster)) == (5 << 30, 3)
    assert (config.archive.to, config.archive.endpoint) == (archive.to, archive.endpoint)
    assert (str(config.archive.secret_key_file)[1:] in files) == (archive.kind.scheme == "s3")
    assert b"KINGBUS_TARGET_TLS=verify-ca\n" in files[bundle.GUARD_ENVIRONMENT]


def test_each_password_is_only_where_it_is_needed():
    files = build().files
    for account, places in (
        (SITE.relay, []),
        (SITE.guard, [bundle.GUARD_PASSWORD]),
        (SITE.guard_admin, [bundle.GUARD_TOKEN]),
        (SITE.admin, [bundle.ADMIN_PASSWORD]),
    ):
        password = account.password.reveal().encode()
        assert len(password) == 32
        assert [path for path, data in files.items() if password in data] == places


def test_reader_refuses_all_but_a_whole_bundle():
    whole = build()
    linked = io.BytesIO()
    with tarfile.open(fileobj=linked, mode="w") as tar:
        entry = tarfile.TarInfo(bundle.NODE_CONFIG)
        entry.type, entry.linkname = tarfile.SYMTYPE, "elsewhere"
        tar.addfile(entry)
    for data, why in (
        (b"", "is empty"),
        (b"name: db1\n", "no tar file"),
        (bytes(bundle.BYTES_MAX + 1), "larger than"),
        (linked.getvalue(), "not a plain file"),
        (replace(whole, files={**whole.files, "../notes": b""}).pack(), "unexpected file"),
    ):
        with pytest.raises(SetupError, match=why):
            read(data)
    packed = whole.pack()
    for end in range(0, len(packed.rstrip(b"\0")), 256):
        with pytest.raises(SetupError, match="not a usable bundle"):
            read(packed[:end])


@pytest.mark.process
@pytest.mark.parametrize("bind", ["127.0.0.1:3306", "0.0.0.0:3307", "[::1]:3306"])
def test_haproxy_accepts_its_configuration_without_another_file(tmp_path, bind):
    assert "\n  bind 127.0.0.1:3306\n" in templates.proxy_config(SITE, CA)
    text = templates.proxy_config(SITE, CA, Address.parse(bind))
    assert f"\n  bind {bind}\n" in text
    assert "example.com" not in text and "ssl verify required" in text
    assert text.count("\n  server ") == 1 + 2 * (len(SITE.servers) + len(SITE.nodes))
    (tmp_path / "haproxy.cfg").write_text(text)
    command = [*installations.haproxy(), "-c", "-f", "haproxy.cfg"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("127.0.0.1:1", "named twice"),
        ("[::1]:1", "host name or IPv4"),
        ("--nodes a,b", "name three"),
        ("--nodes a,,b", "host name or IPv4"),
        ("--nodes ../a", "host name or IPv4"),
        ("--archive relative", "absolute path"),
        ("--archive /mnt --archive-region eu", "needs --archive s3"),
        ("--reserve much", "--reserve"),
    ],
)
def test_bad_options_are_refused_before_any_login(capsys, words, why):
    assert run_cli_command(["setup", "prepare", "127.0.0.1:1", "--as", "dba", *words.split()]) == 2
    assert why in capsys.readouterr().err
