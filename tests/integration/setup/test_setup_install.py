"""`kingbus setup install --root`. `scripts/drill site` runs the command with systemd."""

import itertools
import secrets
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.cluster.storage.layout import LOCK_FILE
from kingbus.daemon import config
from kingbus.setup.commands.install import require_usable_bucket
from kingbus.setup.folder import bundle as names
from kingbus.setup.folder.bundle import Bundle
from kingbus.setup.folder.site import SetupError
from tests.support import processes
from tests.support.installations import REPOSITORY
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server
from tests.support.unit_files import enable_service, order_node_before
from tests.support.waiting import wait_for

FOREIGN = "192.0.2.1"
"""An address that is reserved for documentation. It is only bound, never dialled."""


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "a machine"


@pytest.fixture
def bundle(tmp_path: Path) -> Bundle:
    host = "127." + ".".join(str(2 + secrets.randbelow(250)) for _ in range(3))
    (tmp_path / "archive").mkdir()
    token = secrets.token_hex(16)
    texts = {
        names.NODE_CONFIG: f"""
name: n1
peer-url: http://{host}:9590
admin-url: http://{host}:9595
metrics-addr: {host}:2728
data-dir: /var/lib/kingbus
reserve-data-size: 1GB
segment-size: 16MB
cluster-key-file: /{names.CLUSTER_KEY}
auth: {{token-file: /{names.ADMIN_PASSWORD}}}
archive: {{to: {tmp_path}/archive}}
""",
        names.CLUSTER_KEY: secrets.token_hex(32),
        names.ADMIN_PASSWORD: token,
        names.NODE_UNIT: (REPOSITORY / "conf/kingbus.service").read_text(),
        names.GUARD_ENVIRONMENT: f"KINGBUS_ADMIN=http://{host}:9595\nGUARD_OPTIONS=--as guard\n",
        names.GUARD_PASSWORD: "guard-password",
        names.GUARD_TOKEN: token,
        names.GUARD_CA: "",
        names.GUARD_UNIT: (REPOSITORY / "conf/kingbus-guard.service").read_text(),
    }
    return Bundle(host=host, cluster="3f9a", files={name: text.encode() for name, text in texts.items()})


def changed(bundle: Bundle, name: str, addition: str) -> Bundle:
    return replace(bundle, files={**bundle.files, name: bundle.files[name] + addition.encode()})


def install(bundle: Bundle, root: Path, *more: str, code: int = 0) -> str:
    file = root.with_name("given.bundle")
    file.write_bytes(bundle.pack())
    words = ["setup", "install", str(file), "--root", str(root), *more]
    done = processes.run_kingbus(words, environment={}, seconds=120)
    assert done.returncode == code, done.stderr
    return done.stderr + done.stdout


def contents(root: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in root.rglob("*")}


def refusal(bundle: Bundle, root: Path, *, code: int = 1) -> str:
    """Return the one line of a refusal that has changed nothing."""
    before = contents(root)
    (line,) = install(bundle, root, code=code).splitlines()
    assert contents(root) == before
    return line


def test_the_printed_commands_start_the_node_and_the_guard(bundle: Bundle, root: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "kingbus", "setup", "install", "--root", root.name],
        input=bundle.pack(),
        stdout=subprocess.PIPE,
        cwd=root.parent,
        env=processes.THIS_TREE.environment(),
        umask=0o077,
        check=True,
    )
    modes = {name: names.MODES[name] for name in bundle.files}
    modes |= {"etc/kingbus": 0o750, "etc/kingbus-guard": 0o755, "var/lib/kingbus": 0o700}
    assert {name: (root / name).stat().st_mode & 0o777 for name in modes} == modes

    _, node, guard = done.stdout.decode().splitlines()
    log = root.with_name("log")
    with ExitStack() as stack:

        def start(command: str, sign: str) -> None:
            process = processes.start(["sh", "-c", f"exec {command}"], log=log, directory=root)
            stack.callback(processes.stop, process)
            wait_for(lambda: sign in log.read_text(), what=sign, explain=log.read_text)

        start(node, "ready ")
        start(guard, "would not fail over")
        assert node in install(bundle, root)
    shutil.rmtree(root / "etc")
    assert "has another cluster's data" in refusal(replace(bundle, cluster="77aa"), root)


def test_a_repetition_adds_what_is_missing_and_keeps_a_new_key(bundle: Bundle, root: Path) -> None:
    assert "source guard" not in install(bundle, root, "--no-guard")
    assert not list(root.rglob("*guard*"))
    key = secrets.token_hex(32)
    (root / names.CLUSTER_KEY).write_text(key)
    (root / names.NODE_CONFIG).unlink()

    assert "cluster.key differs from the bundle, and is kept" in install(bundle, root)
    assert (root / names.CLUSTER_KEY).read_text() == key
    assert all((root / name).exists() for name in bundle.files)


def renewed(bundle: Bundle) -> Bundle:
    """Return the bundle as after `setup update --new-secrets`."""
    new = {name: f"{secrets.token_hex(32)}\n".encode() for name in (names.CLUSTER_KEY, names.GUARD_PASSWORD)}
    members = f"initial-cluster: [n1=http://{bundle.host}:9590, n2=http://{bundle.host}:9591]"
    newer = replace(bundle, files={**bundle.files, **new}, revision=7, secrets_revision=7)
    return changed(newer, names.NODE_CONFIG, f"{members}\ninitial-cluster-state: existing\n")


def leave_removed_member(root: Path) -> Path:
    data = root / "var/lib/kingbus"
    (data / "identity.json").write_bytes(NodeIdentity(name="n1", member_id=1, cluster_id=2).encode())
    (data / "removed.json").write_text("{}")
    return data


def test_new_secrets_are_delivered_and_never_taken_back(bundle: Bundle, root: Path) -> None:
    install(changed(bundle, names.NODE_UNIT, "# of an old release"), root)
    assert "old release" not in (root / names.NODE_UNIT).read_text()
    own = (root / names.NODE_CONFIG).read_text().replace("1GB", "2GB  # for the weekend")
    (root / names.NODE_CONFIG).write_text(own)

    newer = renewed(bundle)
    assert "if the guard is running, restart it" in install(newer, root)
    assert (root / names.GUARD_PASSWORD).read_bytes() == newer.files[names.GUARD_PASSWORD]
    keys = [each.files[names.CLUSTER_KEY].strip() for each in (newer, bundle)]
    assert (root / names.CLUSTER_KEY).read_bytes().split() == keys
    text = (root / names.NODE_CONFIG).read_text()
    assert (text.startswith(own), config.parse_text(text).initial_cluster_state) == (True, "existing")
    assert "restart" not in install(newer, root)
    assert "outdated" in refusal(bundle, root)


def test_a_retired_machine_gets_a_blank_node_and_still_no_guard(bundle: Bundle, root: Path) -> None:
    install(bundle, root, "--no-guard")
    data = leave_removed_member(root)
    assert "kingbus setup update" in refusal(bundle, root)
    newer = renewed(bundle)
    assert "source guard" not in install(newer, root)
    assert sorted(data.rglob("*.json")) == [data / "removed-1/identity.json", data / "removed-1/removed.json"]
    assert "source guard" in install(newer, root, "--guard")


@pytest.mark.thorough
def test_a_repetition_finishes_after_a_kill_at_any_file(bundle: Bundle, root: Path) -> None:
    install(bundle, root)
    leave_removed_member(root)
    before = shutil.copytree(root, root.with_name("before"))
    install(newer := renewed(bundle), root)
    lock = {root / "var/lib/kingbus" / LOCK_FILE: b""}
    expected = contents(root) | lock
    for number in itertools.count(1):
        shutil.rmtree(root)
        shutil.copytree(before, root)
        words = [sys.executable, "-m", "tests.support.dying_install", str(number), "--root", str(root)]
        done = subprocess.run(words, input=newer.pack(), cwd=REPOSITORY, capture_output=True, check=False)
        if done.returncode != -signal.SIGKILL:
            assert (done.returncode, number > 5) == (0, True), done
            return
        install(newer, root)
        assert contents(root) | lock == expected, number


def test_a_node_with_files_that_were_copied_from_another_member_is_recognized(bundle: Bundle, root: Path) -> None:
    install(bundle, root)
    receipt = root / "etc/kingbus/installed-from"
    receipt.write_text("3f9a db1\n")
    install(renewed(bundle), root)
    assert receipt.read_text() == f"3f9a {bundle.host}\n"


def test_another_installation_is_not_overwritten(bundle: Bundle, root: Path) -> None:
    install(bundle, root)
    assert "another cluster" in refusal(replace(bundle, cluster="77aa"), root)
    assert f"the node on {bundle.host}" in refusal(replace(bundle, host="127.0.0.1"), root)
    (root / "etc/kingbus/installed-from").unlink()
    assert "not from this bundle" in refusal(changed(bundle, names.CLUSTER_KEY, "00"), root)


def test_a_bundle_that_cannot_run_here_changes_nothing(bundle: Bundle, root: Path) -> None:
    assert f"this bundle is for {FOREIGN}" in refusal(replace(bundle, host=FOREIGN), root)
    assert "cluster-key-file" in refusal(changed(bundle, names.CLUSTER_KEY, "x"), root, code=2)
    peers = f"initial-cluster: n1=http://{bundle.host}:9590,n2=http://{FOREIGN}:9590"
    assert "loopback" in refusal(changed(bundle, names.NODE_CONFIG, peers), root)
    with socket.create_server((bundle.host, 9595)):
        assert f"{bundle.host}:9595: address already in use" in refusal(bundle, root)
    assert not root.exists()


def test_a_bucket_that_refuses_the_key_is_noticed(tmp_path: Path) -> None:
    access, secret = tmp_path / "access", tmp_path / "secret"
    access.write_text(ACCESS_KEY)
    secret.write_text(SECRET_KEY)
    with S3Server(tmp_path) as store:
        archive = {"to": f"s3://{BUCKET}/site", "endpoint": store.endpoint}
        archive |= {"access-key-file": str(access), "secret-key-file": str(secret)}
        node = {"name": "n1", "peer-url": "http://127.0.0.1:9590", "data-dir": str(tmp_path)}
        settings = config.parse({**node, "archive": archive})
        require_usable_bucket(settings)
        assert not [each for each in store.bucket.rglob("*") if each.is_file()]
        secret.write_text("another-secret")
        with pytest.raises(SetupError, match="cannot read the archive"):
            require_usable_bucket(settings)


def test_a_database_unit_that_could_outlast_the_node_is_named(bundle: Bundle, root: Path) -> None:
    enable_service(root, "shop.service", "/usr/sbin/mysqld")
    assert "Before=shop.service" in install(bundle, root)
    order_node_before(root, "shop.service")
    assert "shop.service" not in install(bundle, root)


def test_a_bundle_that_was_named_but_not_sent_is_explained(root: Path) -> None:
    words = ["setup", "install", str(root / "db1.bundle"), "--root", str(root)]
    done = processes.run_kingbus(words, environment={}, seconds=120)
    assert (done.returncode, "put < before" in done.stderr) == (1, True), done


def test_a_renamed_clone_is_told_how_to_drop_the_originals_node(bundle: Bundle, root: Path) -> None:
    install(bundle, root)
    (root / "var/lib/kingbus/identity.json").write_bytes(NodeIdentity(name="n1", member_id=1, cluster_id=2).encode())
    host = f"{bundle.host.rpartition('.')[0]}.1"
    text = bundle.files[names.NODE_CONFIG].decode().replace(bundle.host, host).replace("name: n1", "name: n4")
    own = replace(bundle, host=host, files={**bundle.files, names.NODE_CONFIG: text.encode()})
    said = refusal(own, root)
    assert "Starting over" not in said
    shutil.rmtree(root / "etc/kingbus")
    shutil.rmtree(root / "etc/kingbus-guard")
    assert said.split("`")[1] in refusal(own, root)
    subprocess.run(["sh", "-c", said.split("`")[1]], check=True)
    install(own, root)


def test_the_commands_for_selinux_are_named_where_it_enforces(bundle: Bundle, root: Path) -> None:
    state = root / "sys/fs/selinux"
    (state / "booleans").mkdir(parents=True)
    (state / "enforce").write_text("0")
    assert "SELinux" not in install(bundle, root)
    (state / "enforce").write_text("1")
    said = install(bundle, root)
    assert "semanage port -a -t mysqld_port_t -p tcp 3390" in said
    assert "setsebool -P haproxy_connect_any 1" in said
    (state / "booleans/haproxy_connect_any").write_text("1 1")
    assert "setsebool" not in install(bundle, root)
