"""`setup update --new-secrets`, `install` and `apply`, with real servers and an application that writes."""

import json
import shutil
import tarfile
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pymysql
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import Secret
from kingbus.setup.folder.folder import Folder
from tests.support import servers
from tests.support.installations import MYSQL_57
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough


def build_site(world: World, flavor: str) -> SetupScene:
    scene = SetupScene(world, servers.release(MYSQL_57) if flavor == "5.7" else getattr(servers, flavor)())
    scene.install()
    scene.start(*scene.nodes)
    scene.apply("--yes")
    return scene


def install(scene: SetupScene, *hosts: str) -> None:
    for host in hosts:
        scene.run("setup", "install", str(scene.folder / f"{host}.bundle"), "--root", str(scene.folder.parent / host))


def await_failover_ready(scene: SetupScene) -> None:
    def is_ready() -> bool:
        return bool(json.loads(scene.run("source", "status", "--json"))["failover"]["candidate"])

    wait_for(is_ready, what="automatic failover to be ready")


def fail_over(scene: SetupScene) -> MySQLServer:
    await_failover_ready(scene)
    scene.primary.kill9()
    (new,) = wait_for(
        lambda: [each for each in scene.replicas if not each.value("SELECT @@read_only")],
        what="a guard to promote a replica",
        seconds=90,
    )
    return new


def sign_admin_certificate(folder: Folder) -> ClientTls:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    certificate = TrustedAuthorities(secret=folder.keys).authority.issue_client_certificate(
        folder.site.admin.name, key.public_key(), now=now, until=now + timedelta(days=1)
    )
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return ClientTls(authorities=folder.ca, certificate=certificate, key=Secret(pem.decode()))


def count_node_logins(folder: Folder, *, with_certificate: bool = True) -> int:
    tls, site, count = ClientTls(authorities=folder.ca), folder.site, 0
    logins = [(site.admin.token, tls), (site.guard_admin.token, tls), (None, sign_admin_certificate(folder))]
    for node in site.nodes:
        for token, used in logins if with_certificate else logins[:2]:
            with AdminClient(node.admin_url, token=token, tls=used) as api, suppress(AdminApiError):
                count += bool(api.get_users())
    return count


def check_withdrawn(scene: SetupScene, running: list[MySQLServer], *olds: Folder) -> None:
    new = Folder.load(scene.folder)
    assert not new.site.former
    assert count_node_logins(new, with_certificate=False) == 2 * len(new.site.nodes)
    assert "_temp" not in scene.run("user", "list")
    for server in running:
        assert not server.execute("SELECT user FROM mysql.user WHERE user = 'kingbus_relay_temp'")
        for account in (new.site.relay, new.site.guard):
            server.connect(user=account.name, password=account.password.reveal()).close()
        for account in (each for old in olds for each in (old.site.relay, old.site.guard)):
            with pytest.raises(pymysql.OperationalError, match="Access denied"):
                server.connect(user=account.name, password=account.password.reveal())
        base = Path(server.value("SELECT @@log_bin_basename"))
        logs = [file.read_bytes() for file in base.parent.glob(f"{base.name}.0*")]
        assert logs and not any(b"kingbus_relay" in log or b"kingbus_guard" in log for log in logs)
    wait_for(lambda: not any(map(count_node_logins, olds)), what="the nodes to refuse the old folder")


def add_second_logins(scene: SetupScene, old: Folder, *, retains: bool) -> None:
    with scene.primary.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SET sql_log_bin = 0")
        password = old.site.guard.password.reveal()
        cursor.execute("CREATE USER kingbus_guard@'10.9.9.9' IDENTIFIED BY %s", (password,))
        if retains:
            cursor.execute("ALTER USER kingbus_guard IDENTIFIED BY 'another' RETAIN CURRENT PASSWORD")
    scene.run("ca", "issue", old.site.admin.name, "--to", str(scene.folder.parent / "admin.pem"))
    wait_for(lambda: count_node_logins(old) == 3 * len(old.site.nodes), what="the nodes to accept certificates")


@pytest.mark.parametrize("flavor", ["mariadb", "modern", "5.7"])
def test_old_folder_opens_nothing_after_an_apply_that_was_killed_at_each_step(world: World, flavor: str) -> None:
    scene = build_site(world, flavor)
    old, (first, *others) = Folder.load(scene.folder), scene.nodes
    add_second_logins(scene, old, retains=flavor == "modern")
    other_host = "SELECT HEX(authentication_string) FROM mysql.user WHERE host = '10.9.9.9'"
    old_hash = scene.primary.value(other_host)
    sessions = [
        scene.primary.connect(user=each.name, password=each.password.reveal())
        for each in (old.site.guard, old.site.relay)
    ]
    with scene.application(scene.primary):
        scene.update("--new-secrets")
        install(scene, first)
        scene.nodes[first].kill()
        scene.guards[first].kill()
        scene.start(first)
        assert f"the new secrets are not installed on {', '.join(others)}" in scene.apply("--yes", status=1)
        install(scene, *others)
        for step in (
            "replaced the cluster key",
            f"replaced the password of {ADMIN_USER} at",
            "replaced the password of guard at",
            "replaced the password of kingbus_guard",
            "CREATE USER" if flavor == "5.7" else "the servers also accept",
            "the relay now logs in as",
            "replaced the password of kingbus_relay",
            *(["the relay now logs in as"] if flavor == "5.7" else []),
            f"{address_of(scene.replicas[0])} now logs in as replica_2_temp",
            "replaced the password of replica_2",
        ):
            scene.kill_apply(after=step)
            scene.await_commits()
            await_failover_ready(scene)
        assert f"the certificate of {ADMIN_USER} has ended" in scene.apply("--yes")
        scene.await_commits()
    check_withdrawn(scene, scene.servers, old)
    assert scene.primary.value(other_host) != old_hash
    for session in sessions:
        with pytest.raises(pymysql.OperationalError):
            session.query("SELECT 1")
    for guard in scene.guards.values():
        assert "the former one is no longer trusted" in guard.log.read_text()
    for node in old.site.nodes:  # as a proxy with the old file asks
        assert httpx.get(
            f"https://{node.metrics}/health", verify=ClientTls(authorities=old.ca).context(), trust_env=False
        ).is_success
    new = fail_over(scene)
    scene.check(new, [each for each in scene.replicas if each is not new])


def test_half_applied_secrets_survive_a_failover_and_are_replaced_again_with_new_machines(world: World) -> None:
    scene = build_site(world, "mariadb")
    old, hosts = Folder.load(scene.folder), list(scene.nodes)
    fourth, fifth = (f"{hosts[0].rpartition('.')[0]}.{number}" for number in (4, 5))
    with scene.application(scene.primary):
        scene.update("--new-secrets")
        install(scene, *hosts)
        for host in hosts:
            scene.guards[host].kill()
            scene.guards[host].start("--cool-down", "0s")
        scene.kill_apply(after="replaced the password of kingbus_relay")
        members = json.loads(scene.run("member", "list", "--json"))
        scene.run("member", "transfer-leader", next(each["name"] for each in members if not each["isLeader"]))
        scene.await_commits()
        new = fail_over(scene)
    half = Folder.load(scene.folder)
    with scene.application(new):
        assert f"--remove {address_of(scene.primary)}" in scene.apply("--yes", status=1)
        scene.update("--new-secrets", "--remove", address_of(scene.primary), "--add-node", fourth)
        install(scene, *hosts)
        scene.install_machine(fourth)
        scene.start(fourth)
        scene.apply("--yes")
        scene.update("--add-node", fifth)
        scene.install_machine(fifth)
        scene.start(fifth)
        scene.apply("--yes")
        scene.await_commits()
    check_withdrawn(scene, scene.replicas, old, half)
    scene.check(new, [each for each in scene.replicas if each is not new])


def test_folder_and_login_that_are_lost_before_apply_are_replaced_from_a_machine(world: World) -> None:
    scene = build_site(world, "mariadb")
    old, first = Folder.load(scene.folder), next(iter(scene.nodes))
    scene.update("--new-secrets")
    install(scene, first)
    lost, tar, token = Folder.load(scene.folder), world.directory / "machine.tar", world.directory / "token"
    shutil.rmtree(scene.folder)
    scene.logins.unlink()
    with tarfile.open(tar, "w") as archive:
        archive.add(world.directory / first / "etc", "etc")
    shutil.copy(world.directory / first / "etc/kingbus-guard/token", token)
    with scene.application(scene.primary):
        scene.update("--from-machine", str(tar), "--new-secrets", "--token-file", str(token))
        install(scene, *scene.nodes)
        scene.apply("--yes", "--token-file", str(token))
        scene.await_commits()
    check_withdrawn(scene, scene.servers, old, lost)
