"""The operator's password goes only to approved addresses, and to verified servers if asked."""

from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import httpx
import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.shared.observations import OldSourceReachability
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.servers.login_policy import LoginPolicy
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import processes, server_certificates, servers
from tests.support.cluster import run_kingbus
from tests.support.password_collector import PasswordCollector
from tests.support.promotions import Estate
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

OPERATOR = ("ben", "of-the-operator")


def test_guard_chooses_failover_candidates_by_approval_and_priority(world: World) -> None:
    estate = Estate(world, servers.mariadb(), nodes=1)
    node, log = estate.cluster.leader(), world.directory / "guard.log"
    first, second = map(address, estate.replicas)
    node.ask("POST", "/users", {"name": OPERATOR[0], "role": "operate", "password": OPERATOR[1]})
    kingbus = partial(run_kingbus, environment=estate.environment())
    wait = partial(wait_for, explain=log.read_text)

    def operate(method: str, path: str, **body: object) -> int:
        url = node.admin_url + path
        return httpx.request(method, url, json=body, auth=OPERATOR, trust_env=False).status_code

    def candidate() -> str:
        return str(node.receiver_status()["failover"]["candidate"])

    # The administrator's address stays approved when the operator removes and records it again.
    node.ask("PUT", "/instances", {"address": first, "may_promote": True})
    assert operate("DELETE", "/instances", address=first) == 200
    with ExitStack() as stack:
        stranger = stack.enter_context(PasswordCollector())
        for each in (first, second, stranger.address):
            assert operate("PUT", "/instances", address=each, may_promote=True) == 200
        assert operate("PUT", "/instances/approval", address=stranger.address) == 403
        assert kingbus("instance", "set", second, "--priority", "80").returncode == 0
        assert kingbus("instance", "set", "127.0.0.1:1", "--priority", "80").returncode == 1
        words = ["source", "guard", "--as", ADMIN_USER]
        guard = processes.start_kingbus(words, log=log, environment=estate.environment())
        stack.callback(processes.kill, guard)
        wait(lambda: candidate() == first, what="the approved candidate")
        assert f"kingbus instance set {second} --approve" in kingbus("status").stdout
        assert kingbus("instance", "set", second, "--approve").returncode == 0
        wait(lambda: candidate() == second, what="the candidate with the higher priority")

        estate.source.kill9()
        wait(lambda: f"promoted {second}" in log.read_text(), what="the failover")
        rows = {row["address"]: row for row in node.get("/instances?compare=false")}
        assert (rows[second]["priority"], rows[second]["is_approved"]) == (80, True)
        assert not rows[stranger.address]["is_approved"]

        # The role `operate` can also name an address in a promotion's record.
        begin = {"candidate": first, "replaces": second}
        assert operate("POST", "/binlog/syncer/promotion", **begin) == 200
        step = {"id": node.receiver_status()["promotion"]["id"], "state": "begun"}
        fenced = {"address": stranger.address}
        operate("PUT", "/binlog/syncer/promotion", **step, fenced=fenced)
        wait(lambda: estate.promotion_state() != "begun", what="the guard's call-off")
        assert not stranger.has(ADMIN_PASSWORD)


def test_source_is_approved_for_guard_logins_only_if_an_admin_configured_it(world: World) -> None:
    cluster = world.cluster(count=1)
    node = cluster.leader()
    node.ask("POST", "/users", {"name": OPERATOR[0], "role": "operate", "password": OPERATOR[1]})
    source = world.server(servers.mariadb(), "db1", server_id=1)
    body = {"mysql_addr": address(source), "mysql_user": ADMIN_USER}
    body["mysql_password"] = ADMIN_PASSWORD
    url = f"{node.admin_url}/binlog/syncer/start"
    assert httpx.put(url, json=body, auth=OPERATOR, timeout=30, trust_env=False).status_code == 200
    wait_for(lambda: node.receiver_status()["status"] == "running", what="the receiver")
    assert [row["is_approved"] for row in node.get("/instances")] == [False]
    node.ask("PUT", "/binlog/syncer/start", body)
    assert [row["is_approved"] for row in node.get("/instances")] == [True]

    node.ask("POST", "/users", {"name": "ana", "role": "admin", "password": OPERATOR[1]})
    node.ask("PUT", "/binlog/syncer/stop", {})
    cluster.start_listeners()
    for user, is_approved in ((OPERATOR[0], False), ("ana", True)):
        login = {"user": user, "password": OPERATOR[1]}
        with pymysql.connect(host="127.0.0.1", port=node.listen_port, **login) as session:
            session.query("CHANGE MASTER TO MASTER_HOST = 'localhost'")
        rows = {row["address"]: row for row in node.get("/instances?compare=false")}
        assert rows[f"localhost:{source.port}"]["is_approved"] is is_approved


@pytest.mark.parametrize("has_tls", [True, False])
def test_no_command_sends_the_admin_password_to_an_unverified_mysql_server(world: World, has_tls: bool) -> None:
    node = world.cluster(count=1).leader()
    environment = {
        "KINGBUS_ADMIN": node.admin_url,
        "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
        "KINGBUS_TARGET_TLS_CA": str(server_certificates.write(world.directory).ca),
    }
    with PasswordCollector(tls=has_tls) as stranger:
        target = "--target", f"mysql://{ADMIN_USER}@{stranger.address}"
        for words in (
            ("source", "fence", stranger.address, "--as", ADMIN_USER),
            ("recover", "undo", "0-1-1", *target),
            ("recover", "plan", "--before", "0-1-1", *target),
        ):
            done = run_kingbus(*words, environment=environment)
            assert done.returncode == 1, done.stderr
            assert f"{stranger.address} was not sent the password" in done.stderr
        assert not stranger.has(ADMIN_PASSWORD)


def test_guard_does_not_treat_a_tls_certificate_mismatch_as_a_dead_server(world: World) -> None:
    files = server_certificates.write(world.directory)
    other = server_certificates.write(world.directory, "other")
    tls = ("ssl", f"ssl_ca={files.ca}", f"ssl_cert={files.cert}", f"ssl_key={files.key}")
    server = world.server(servers.mariadb(), "db1", server_id=1, extra=tls)

    def reach(at: str, mode: str, ca: Path) -> OldSourceReachability:
        policy = LoginPolicy(tls_mode=mode, ca_file=ca)
        twin = (
            OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD), policy)
            .create_server_connection(at)
            .create_second_connection()
        )
        with closing(OldSourceController(twin, report=print)) as old:
            return old.fetch_server_state(candidate="").reach

    by_name = f"localhost:{server.port}"
    assert reach(address(server), "verify-identity", files.ca) is OldSourceReachability.ANSWERS
    assert reach(by_name, "verify-ca", files.ca) is OldSourceReachability.ANSWERS
    assert reach(by_name, "verify-identity", files.ca) is OldSourceReachability.HIDDEN
    assert reach(address(server), "verify-ca", other.ca) is OldSourceReachability.HIDDEN
    server.kill9()
    assert reach(address(server), "verify-ca", files.ca) is OldSourceReachability.LOST
