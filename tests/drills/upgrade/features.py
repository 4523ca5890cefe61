"""The features that must work throughout an upgrade, tried and judged by data.

A feature returns what it has seen. Add new ones to `FEATURES`.
"""

import contextlib
import json
import re
import signal
from collections.abc import Callable, Iterator
from typing import Any, Self
from uuid import uuid4

import httpx
import pymysql

from tests.drills.primary.databases import raise_gtid_mode
from tests.drills.upgrade.sites import MARIA, PAID, SOLD, Site, address, read_dump
from tests.support import installations, processes, workload
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode
from tests.support.processes import THIS_TREE
from tests.support.raw_reader import RawReader
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for


def _do(site: Site, *words: str) -> str:
    done = site.run(*words)
    assert done.returncode == 0, done
    return done.stdout


def _check_payroll_is_left_out(site: Site, user: dict[str, str]) -> str:
    dumps = site.dumps(user.get("user") or user["name"], user["password"])
    for node, dump in zip(site.cluster, dumps, strict=True):
        assert SOLD.encode() in dump, f"{node.name} leaves out too much"
        assert PAID.encode() not in dump, f"{node.name} sends what was to be left out"
    return "no member sends the payroll"


def _create_user(site: Site, *options: str) -> dict[str, str]:
    return dict(json.loads(_do(site, "user", "create", "cdc", "--role=replication", *options, "--json")))


def tables(site: Site, patterns: str = "shop.*") -> str:
    user = _create_user(site, f"--tables={patterns}")
    try:
        return _check_payroll_is_left_out(site, user)
    finally:
        site.asked.ask("DELETE", "/users", {"name": "cdc"})


def wildcards(site: Site) -> str:
    return tables(site, "*.*,!pay*.t")


def queries_as(site: Site) -> str:
    user = _create_user(site, f"--queries-as={ADMIN_USER}")
    try:
        site.wait_equal()
        for node in site.cluster:
            with pymysql.connect(
                host=node.host, port=node.listen_port, user="cdc", password=user["password"]
            ) as session:
                assert session.cursor().execute("SELECT * FROM shop.orders WHERE id = 1") == 1
    finally:
        site.asked.ask("DELETE", "/users", {"name": "cdc"})
    return "every member passes a SELECT on"


def _recovery(site: Site, *options: str) -> str:
    begun = json.loads(_do(site, "recover", "begin", *options, "--json"))
    try:
        return _check_payroll_is_left_out(site, begun)
    finally:
        site.asked.ask("DELETE", "/recoveries", {"name": begun["name"]})


def recovery_only(site: Site) -> str:
    end = site.commit("INSERT INTO shop.documents () VALUES ()")
    return _recovery(site, f"--after={end}", "--only=shop.*", "--unchecked")


def recovery_empties(site: Site) -> str:
    end = site.maria.gtid_executed()
    prefix, _, number = end.rpartition("-")
    options = f"--channel={MARIA}", f"--after={end}", f"--without={prefix}-{int(number) - 1}"
    return _recovery(site, *options)


@contextlib.contextmanager
def _expect_event(site: Site, text: str) -> Iterator[None]:
    """Check that the events tell of the body."""

    def count() -> int:
        return sum(text in each["text"] for each in site.asked.get("/events?limit=1000"))

    before = count()
    yield
    wait_for(lambda: count() > before, what=f"the event `{text}`")


def undo(site: Site, login: str = "") -> str:
    mistake = site.commit("UPDATE payroll.t SET v = 'wrong'")
    with _expect_event(site, f"({mistake}), which changed"):
        _do(site, "recover", "undo", mistake, login or f"--target={site.target()}", "--apply")
    assert site.source.value("SELECT v FROM payroll.t") == PAID
    return "the row is back"


def undo_as(site: Site) -> str:
    return undo(site, f"--as={ADMIN_USER}")


def server_check(site: Site) -> str:
    checked = _do(site, "server", "check", f"--user={LISTENER_USER}")
    assert all(node.listen_address in checked for node in site.cluster), checked
    return "every listener is read"


def primary(site: Site) -> str:
    def is_routed() -> bool:
        source, standby = (site.asked.request("GET", f"/primary/{address(e)}") for e in (site.source, site.standby))
        assert standby.status == 503, "writes would go to the standby"
        return source.status == 200

    wait_for(is_routed, what="an answer for the source")
    return "200 for the source, 503 for the standby"


def clear_incident(site: Site) -> str:
    _do(site, "source", "clear-incident")
    return "there is none"


def clear_failures(site: Site) -> str:
    _do(site, "source", "clear-failures")
    return "there are none"


def semi_sync(site: Site) -> str:
    def switch(word: str) -> None:
        _do(site, "source", "semi-sync", word, f"--as={ADMIN_USER}")
        assert site.source.value("SELECT @@rpl_semi_sync_source_enabled") == (word == "on")
        site.application.wait_for_more()

    with _expect_event(site, "an operator switched semi-sync off"):
        switch("off")
    switch("on")
    return "off and on, and commits go on"


def guard(site: Site, *options: str) -> str:
    """It must say whom it would promote; nothing is killed here."""
    log = site.directory / "guard.log"
    log.write_text("")
    words = ["source", "guard", f"--as={ADMIN_USER}", f"--candidate={address(site.standby)}", *options]
    process = processes.start_kingbus(words, log=log, environment=site.environment())

    def conclusions() -> list[str]:
        return [line for line in log.read_text().splitlines() if "would promote" in line]

    try:
        return wait_for(conclusions, what="the guard's word", seconds=60, explain=log.read_text)[0]
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(60)


def guard_with_hook(site: Site) -> str:
    return guard(site, "--hook=/bin/true")


def maintenance(site: Site) -> str:
    _do(site, "source", "maintenance", "on")
    return _do(site, "source", "maintenance", "off").strip()


def switchover(site: Site) -> str:
    """Under writes, which then pause, so that the new source is quiet."""
    old, new = site.source, site.standby

    def is_at_end() -> bool:
        return {node.listener_status()["last_file_position"] for node in site.cluster} == {new.binlog_position()[1]}

    _do(site, "source", "failover", f"--to={address(new)}", f"--as={ADMIN_USER}", "--wait=45s")
    site.source, site.standby = new, old
    try:
        assert old.value("SELECT @@read_only") and not new.value("SELECT @@read_only")
        record = site.cluster.leader().receiver_status()["promotion"]
        assert record["state"] == "done", record
        wait_for(is_at_end, what="all members to be at the quiet source's end")
        _do(site, "source", "rejoin", address(old), f"--as={ADMIN_USER}")
        return "it is recorded, all members are at the quiet source's end, and the former source has rejoined"
    finally:
        site.application.server = new
        site.application.wait_for_more()


def instance_add(site: Site) -> str:
    server = site.replica
    server.stop_replica()
    _do(site, "instance", "add", address(server), f"--as={ADMIN_USER}", "--no-promote")
    _do(site, "instance", "remove", address(server))
    return "attached and recorded"


def priority(site: Site) -> str:
    server = address(site.source)

    def read_priorities() -> set[int | None]:
        site.wait_equal()
        rows = (row for node in site.cluster for row in node.get("/instances?compare=false"))
        return {row.get("priority") for row in rows if row["address"] == server}

    _do(site, "instance", "set", server, "--priority=70")
    assert read_priorities() == {70}
    return "every member lists it"


def restart_counts(site: Site) -> str:
    """Report two unexamined restarts of a server without durable flushing, and then two orderly shutdowns."""
    server = {
        "address": f"127.0.0.1:{processes.free_port()}",
        "identity": str(uuid4()),
        "lax_flushing": "sync_binlog=0",
    }

    def report(**fields: object) -> str:
        reply = site.asked.ask("PUT", "/instances/sighting", server | fields)
        assert reply["is_stored"], reply
        site.wait_equal()
        return str(reply["suspect"])

    assert [bool(report(started=each)) for each in (1000, 2000, 3000)] == [False, True, True]
    assert not report(started=3000, shutdown="last-orderly", orderly_shutdowns=2)
    return "the server is not suspect"


def listener_without_user(site: Site) -> str:
    user, port = _create_user(site), processes.free_port()
    try:
        _do(site, "server", "start", f"--addr=127.0.0.1:{port}", f"--channel={MARIA}")
        site.wait_equal()
        pymysql.connect(host="127.0.0.1", port=port, user="cdc", password=user["password"]).close()
        for node in site.cluster:
            node.get("/cluster")
        _do(site, "server", "stop", f"--channel={MARIA}")
    finally:
        site.asked.ask("DELETE", "/users", {"name": "cdc"})
    return "a user of the cluster logs in"


def first_admin(site: Site) -> str:
    """Restart an upgraded member with the keys, and then again without them."""
    if site.had_first_admin:
        return "it has worked in an earlier round, and a cluster gets only one"
    node, login = site.asked, ("first", "first-secret")
    file = site.directory / "first-admin.password"
    file.touch(mode=0o600)
    file.write_text(login[1])

    def restart_with(auth: object) -> None:
        node.stop()
        node.configure(auth=auth)
        node.start()

    def can_log_in() -> bool:
        return httpx.get(f"{node.admin_url}/users", auth=login, trust_env=False, timeout=30).status_code == 200

    restart_with({"accounts": True, "first-admin": login[0], "first-admin-password-file": str(file)})
    wait_for(can_log_in, what="the account", every=0.5)
    restart_with(None)
    wait_for(lambda: all(each.request("GET", "/members").status == 200 for each in site.cluster), what="open access")
    site.wait_equal()
    assert all(login[0] in {user["name"] for user in each.get("/users")} for each in site.cluster)
    node.ask("DELETE", "/users", {"name": login[0]})
    site.had_first_admin = True
    return "every member has the account"


def next_step(site: Site) -> str:
    for node in site.cluster:
        assert "next_step" in json.loads(_do(site, "status", "--json", f"--admin={node.admin_url}"))
    return "the status of every member has it"


def _change(site: Site, method: str, path: str, body: object) -> None:
    site.asked.ask(method, path, body)
    site.wait_equal()


def site_revision(site: Site) -> str:
    before = site.asked.get("/site")["revision"]
    body = {"revision": before + 7, "based_on": before, "is_applied": True}
    _change(site, "PUT", "/site", body)
    assert {node.get("/site")["revision"] for node in site.cluster} == {before + 7}
    return "every member has the revision"


def demotion(site: Site) -> str:
    name = site.cluster.followers()[-1].name
    _change(site, "POST", "/members/demote", {"name": name})
    for node in site.cluster:
        assert [each["name"] for each in node.get("/members") if each["isLearner"]] == [name]
    wait_for(lambda: site.run("member", "promote", name).returncode == 0, what=f"the vote of {name}")
    return "every member lists the learner, which then votes again"


def _store_queries_login(site: Site, login: dict[str, str]) -> list[dict[str, Any]]:
    """Create a user whose queries would log in like this, and return it as each member lists it. Nobody logs in."""
    user = {"name": "cdc", "password": "cdc-secret", "role": "replication", "queries_as": ADMIN_USER}
    _change(site, "POST", "/users", user | login)
    try:
        return [next(each for each in node.get("/users") if each["name"] == "cdc") for node in site.cluster]
    finally:
        site.asked.ask("DELETE", "/users", {"name": "cdc"})


def long_password(site: Site) -> str:
    listed = _store_queries_login(site, {"queries_password": "x" * 16384})
    assert {each["queries_as"] for each in listed} == {ADMIN_USER}
    return "every member has the user"


def login_tokens(site: Site) -> str:
    listed = _store_queries_login(site, {"queries_login": "aws-iam"})
    assert {each["queries_login"] for each in listed} == {"aws-iam"}
    return "every member lists the user with tokens"


def member_keep(site: Site) -> str:
    cluster, names = site.cluster, [each.name for each in site.cluster]
    node = cluster.newcomer(f"spare{len(cluster.gone)}")
    node.use(THIS_TREE)
    _do(site, "member", "add", node.name, f"--peer-url={node.peer_url}", "--learner")
    cluster.expect(node, site.asked.get("/members"))
    node.start()
    wait_for(lambda: site.run("member", "promote", node.name).returncode == 0, what=f"the vote of {node.name}")
    _do(site, "member", "keep", *names)
    cluster.wait_gone(node)
    assert sorted(each["name"] for each in cluster.leader().get("/members")) == names
    return "a fourth voter is removed"


def await_stop(site: Site) -> str:
    for node in (site.asked, site.cluster.nodes[-1]):
        _do(site, "cluster", "await-stop", "--timeout=60s", f"--admin={node.admin_url}")
        node.stop()
        node.start()
        site.application.wait_for_more()
    return "the first and the last member get their turns, and commits go on"


class _Trial:
    """A channel with servers of its own, for a change that cannot be taken back."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._servers: list[MySQLServer] = []
        self._rows: list[str] = []
        self.channel = NamedChannel(site.cluster, f"trial-{uuid4().hex[:8]}")

    def __enter__(self) -> Self:
        self.channel.add()
        self._site.wait_equal()
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.remove(force=True)
        for server in self._servers:
            server.kill9()

    def start_server(self, *, gtid: bool = True) -> MySQLServer:
        number = 10 + len(self._servers)
        name = f"{self.channel.name}-{number}"
        self._servers.append(self._site.world.server(installations.modern(), name, server_id=number, gtid=gtid))
        workload.make_tables(self._servers[-1])
        return self._servers[-1]

    def pull(self, server: MySQLServer, **options: str) -> None:
        self.channel.start_receiver(server, **options)
        for node in self._site.cluster:
            self.channel.start_listener(node)
        self.write(server)

    def do(self, *words: str) -> str:
        return _do(self._site, *words, f"--channel={self.channel.name}")

    def write(self, *servers: MySQLServer) -> None:
        """Insert one row at these servers, and wait until each member sends all rows so far, once and in order."""
        self._rows.append(f"trial row {len(self._rows)}")
        for server in servers:
            server.execute("INSERT INTO shop.orders (id, item) VALUES (%s, %s)", len(self._rows), self._rows[-1])
        for node in self._site.cluster:

            def read_rows(node: KingbusNode = node) -> list[str]:
                login = self.channel.ports[node.name], LISTENER_USER, LISTENER_PASSWORD
                dump = read_dump(*login) if self.channel.files(node) else b""
                return [each.decode() for each in re.findall(rb"trial row \d", dump)]

            wait_for(lambda: read_rows() == self._rows, what=f"the rows at {node.name}", every=0.5, explain=read_rows)


def leave_out(site: Site) -> str:
    """The new server has the old one's rows as transactions of its own, as after a copy tool."""
    with _Trial(site) as trial:
        old, new = trial.start_server(), trial.start_server()
        trial.pull(old)
        new.execute("INSERT INTO shop.orders (id, item) SELECT 1, 'trial row 0'")
        trial.write(old, new)
        words = "source", "failover", f"--to={address(new)}"
        asked = site.run(*words, f"--channel={trial.channel.name}")
        assert asked.returncode, "the relay has switched to a server that lacks its transactions"
        trial.do("source", "give-up", old.gtid_executed(), "--yes")
        trial.do(*words, f"--leave-out={new.gtid_executed()}")
        trial.write(new)
    return "every member sends each row once"


def change_to_gtids(site: Site) -> str:
    with _Trial(site) as trial:
        server = trial.start_server(gtid=False)
        trial.pull(server, mode="position")
        raise_gtid_mode([server], "ON")
        trial.do("source", "stop")
        trial.do("source", "set", "--mode=gtid")
        trial.do("source", "start")
        trial.write(server)
        trial.write(server)
        wait_for(lambda: not trial.channel.receiver_status()["by_position"], what="the change", seconds=60)
        trial.write(server)
    return "every member sends each row once"


def reader_ahead(site: Site) -> str:
    with _Trial(site) as trial:
        server = trial.start_server()
        trial.pull(server)
        port, gtids = trial.channel.ports[site.asked.name], f"{server.server_uuid()}:1-1000"
        with RawReader(port=port, user=LISTENER_USER, password=LISTENER_PASSWORD, gtid_set=gtids) as reader:
            end = wait_for(lambda: reader.seen.end, what="the refusal of the reader", seconds=120)
        assert "1236" in str(end), end
        trial.write(server)
        site.wait_equal()
    return "it gets error 1236, and the members agree"


FEATURES: dict[str, Callable[[Site], str]] = {
    "user --tables": tables,
    "user --tables with * and !": wildcards,
    "user --queries-as": queries_as,
    "recover begin --only": recovery_only,
    "recover begin --without, MariaDB": recovery_empties,
    "recover undo": undo,
    "recover undo --as": undo_as,
    "server check": server_check,
    "GET /primary": primary,
    "source clear-incident": clear_incident,
    "source clear-failures": clear_failures,
    "source semi-sync": semi_sync,
    "source guard": guard,
    "source guard --hook": guard_with_hook,
    "source maintenance": maintenance,
    "instance add": instance_add,
    "instance set --priority": priority,
    "counted restarts": restart_counts,
    "server start without --user": listener_without_user,
    "auth.first-admin": first_admin,
    "status next_step": next_step,
    "PUT /site": site_revision,
    "POST /members/demote": demotion,
    "a password of 16 KiB": long_password,
    "user --queries-login": login_tokens,
    "member keep": member_keep,
    "cluster await-stop": await_stop,
    "source failover --leave-out": leave_out,
    "source set --mode gtid": change_to_gtids,
    "a reader that is ahead": reader_ahead,
    "source failover --as": switchover,
}
