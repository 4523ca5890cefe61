"""Each feature that a released main lacks, tried and judged by data.

A feature returns what it has seen, or raises RefusedError. Add new ones to `FEATURES`.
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
from tests.support.scenes.member_tls import restart
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for


class RefusedError(Exception):
    """kingbus has said that it does not do this."""


def _do(site: Site, *words: str) -> str:
    done = site.run(*words)
    # With 3, a failover has waited in vain, and the source is the same.
    assert done.returncode in {0, 1, 3} and "unexpected" not in done.stderr, done
    if done.returncode:
        raise RefusedError((done.stderr or done.stdout).strip().splitlines()[-1])
    return done.stdout


def _check_payroll_is_left_out(site: Site, user: dict[str, str], file: str) -> str:
    dumps = site.dumps(user.get("user") or user["name"], user["password"], file)
    for node, dump in zip(site.cluster, dumps, strict=True):
        assert SOLD.encode() in dump, f"{node.name} leaves out too much"
        assert PAID.encode() not in dump, f"{node.name} sends what was to be left out"
    return "no member sends the payroll"


def _create_user(site: Site, *options: str) -> dict[str, str]:
    return dict(json.loads(_do(site, "user", "create", "cdc", "--role=replication", *options, "--json")))


def tables(site: Site, patterns: str = "shop.*") -> str:
    user = _create_user(site, f"--tables={patterns}")
    try:
        return _check_payroll_is_left_out(site, user, site.asked.get("/binlog/files")[0]["name"])
    finally:
        site.asked.ask("DELETE", "/users", {"name": "cdc"})


def wildcards(site: Site) -> str:
    return tables(site, "sh*.*,!shop.drafts")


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


def _recovery(site: Site, file: str, *options: str) -> str:
    begun = json.loads(_do(site, "recover", "begin", *options, "--json"))
    try:
        return _check_payroll_is_left_out(site, begun, file)
    finally:
        site.asked.ask("DELETE", "/recoveries", {"name": begun["name"]})


def recovery_only(site: Site) -> str:
    end = site.commit("INSERT INTO shop.documents () VALUES ()")
    file = site.asked.get("/binlog/files")[0]["name"]
    return _recovery(site, file, f"--after={end}", "--only=shop.*", "--unchecked")


def recovery_empties(site: Site) -> str:
    end = site.maria.gtid_executed()
    prefix, _, number = end.rpartition("-")
    options = f"--channel={MARIA}", f"--after={end}", f"--without={prefix}-{int(number) - 1}"
    return _recovery(site, site.channel.files(site.asked)[0]["name"], *options)


@contextlib.contextmanager
def _expect_event(site: Site, text: str) -> Iterator[None]:
    """Check that the events tell of the body. A leader of an older release need not."""

    def count() -> int:
        return sum(text in each["text"] for each in site.asked.get("/events?limit=1000"))

    before = None if _is_mixed(site) else count()
    yield
    if before is not None:
        wait_for(lambda: count() > before, what=f"the event `{text}`")


def undo(site: Site, login: str = "") -> str:
    mistake = site.commit("UPDATE payroll.t SET v = 'wrong'")
    try:
        with _expect_event(site, f"({mistake}), which changed"):
            _do(site, "recover", "undo", mistake, login or f"--target={site.target()}", "--apply")
    except RefusedError:
        assert site.source.value("SELECT v FROM payroll.t") == "wrong"
        site.commit(f"UPDATE payroll.t SET v = '{PAID}'")
        raise
    assert site.source.value("SELECT v FROM payroll.t") == PAID
    return "the row is back"


def undo_as(site: Site) -> str:
    return undo(site, f"--as={ADMIN_USER}")


def server_check(site: Site) -> str:
    checked = _do(site, "server", "check", f"--user={LISTENER_USER}")
    assert all(node.listen_address in checked for node in site.cluster), checked
    return "every listener is read"


def primary(site: Site) -> str:
    def ask() -> list[tuple[int, str]]:
        servers = site.source, site.standby
        replies = [site.asked.request("GET", f"/primary/{address(each)}") for each in servers]
        assert replies[1].status == 503, "writes would go to the standby"
        is_final = replies[0].status == 200 or "version" in replies[0].message
        return [(each.status, each.message) for each in replies] if is_final else []

    (status, message), _ = wait_for(ask, what="an answer for the source")
    if status != 200:
        raise RefusedError(message)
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
    before = site.settings()
    try:
        switch("on")
    except RefusedError as error:
        assert site.settings() == before, "a refused switch has changed something"
        site.source.execute("SET GLOBAL rpl_semi_sync_source_enabled = ON")
        assert _is_mixed(site), "it is refused after the upgrade"
        return f"off; on is refused: {error}"
    return "off and on, and commits go on"


def guard(site: Site, *options: str) -> str:
    """In a mixed cluster it must say that it would not act; nothing is killed here."""
    log = site.directory / "guard.log"
    log.write_text("")
    words = ["source", "guard", f"--as={ADMIN_USER}", f"--candidate={address(site.standby)}", *options]
    process = processes.start_kingbus(words, log=log, environment=site.environment())
    # Just after the last upgrade, the leader may have yet to record its source.
    signs = ("would promote", "too old", "later version") if _is_mixed(site) else ("would promote",)

    def conclusions() -> list[str]:
        return [line for line in log.read_text().splitlines() if any(map(line.count, signs))]

    try:
        line = wait_for(conclusions, what="the guard's word", seconds=60, explain=log.read_text)[0]
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(60)
    if "would promote" not in line:
        raise RefusedError(line)
    return line


def guard_with_hook(site: Site) -> str:
    return guard(site, "--hook=/bin/true")


def maintenance(site: Site) -> str:
    _do(site, "source", "maintenance", "on")
    assert site.has_maintenance or not _is_mixed(site), "an older leader would promote all the same"
    return _do(site, "source", "maintenance", "off").strip()


def switchover(site: Site) -> str:
    """Under writes, which then pause, so that the new source is quiet."""
    old, new = site.source, site.standby
    _do(site, "source", "failover", f"--to={address(new)}", f"--promote={ADMIN_USER}", "--wait=45s")
    site.source, site.standby = new, old
    try:
        assert old.value("SELECT @@read_only") and not new.value("SELECT @@read_only")
        return f"{_record(site)}; {_quiet_end(site)}; {_rejoin(site)}"
    finally:
        site.application.server = new
        site.application.wait_for_more()


def _is_mixed(site: Site) -> bool:
    return len({member["version"] for member in site.asked.get("/members")}) > 1


def _record(site: Site) -> str:
    record = site.cluster.leader().receiver_status().get("promotion")
    assert record["state"] == "done" if record else _is_mixed(site), record
    return "recorded" if record else "not recorded"


def _quiet_end(site: Site) -> str:
    """The leader learns of the end with a heartbeat. An older member would stop at its entry."""

    def is_at_end() -> bool:
        ends = {node.listener_status()["last_file_position"] for node in site.cluster}
        return ends == {site.source.binlog_position()[1]}

    if not _is_mixed(site):
        wait_for(is_at_end, what="all members to be at the quiet source's end")
        return "all members are at the quiet source's end"
    heard = set()

    def has_heard_more() -> bool:
        heard.add(site.cluster.leader().receiver_status().get("received_until", "not reported"))
        return len(heard - {None}) > 2 or "not reported" in heard

    wait_for(has_heard_more, what="heartbeats of the quiet source", seconds=60)
    site.wait_equal()
    return "all members agree at the quiet source"


def _rejoin(site: Site) -> str:
    """It must work under any leader, since guards depend on it."""
    done = site.run("source", "rejoin", address(site.standby), f"--as={ADMIN_USER}")
    assert done.returncode == 0, done
    return "rejoined"


def instance_add(site: Site) -> str:
    server = site.replica
    server.stop_replica()
    try:
        _do(site, "instance", "add", address(server), f"--as={ADMIN_USER}", "--no-promote")
    except RefusedError:
        assert server.replica_status()["Replica_IO_Running"] == "No", "refused, but attached"
        server.start_replica()
        raise
    _do(site, "instance", "remove", address(server))
    return "attached and recorded"


def priority(site: Site) -> str:
    server = address(site.source)

    def read_priorities() -> set[int | None]:
        site.wait_equal()
        rows = (row for node in site.cluster for row in node.get("/instances?compare=false"))
        return {row.get("priority") for row in rows if row["address"] == server}

    _do(site, "instance", "set", server, "--priority=70")
    assert site.has_priorities or not _is_mixed(site), "an older member would drop the priority"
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
        reply = site.asked.request("PUT", "/instances/sighting", server | fields)
        if reply.status != 200 or not reply.data["is_stored"]:
            assert "shutdown" in fields or not site.has_priorities, f"the release would take this report: {reply}"
            raise RefusedError(reply.message if reply.status != 200 else "the report is not stored")
        site.wait_equal()
        return str(reply.data["suspect"])

    assert [bool(report(started=each)) for each in (1000, 2000, 3000)] == [False, True, True]
    if reason := report(started=3000, shutdown="last-orderly", orderly_shutdowns=2):
        raise RefusedError(f"not counted: {reason}")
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
    node, is_mixed, login = site.asked, _is_mixed(site), ("first", "first-secret")
    file, waiting = site.directory / "first-admin.password", "auth.first-admin waits until every member"
    file.touch(mode=0o600)
    file.write_text(login[1])

    def restart_with(auth: object) -> None:
        node.stop()
        node.configure(auth=auth)
        node.start()

    def can_log_in() -> bool:
        return httpx.get(f"{node.admin_url}/users", auth=login, trust_env=False, timeout=30).status_code == 200

    restart_with({"accounts": True, "first-admin": login[0], "first-admin-password-file": str(file)})
    wait_for(lambda: can_log_in() or (is_mixed and waiting in node.output()), what="the account", every=0.5)
    restart_with(None)
    wait_for(lambda: all(each.request("GET", "/members").status == 200 for each in site.cluster), what="open access")
    site.wait_equal()
    listing = [each for each in site.cluster if each.request("GET", "/users").status != 404]  # 0.1.0 has no such route
    holders = sum(user["name"] == login[0] for each in listing for user in each.get("/users"))
    if not holders:
        raise RefusedError(f"{waiting} is upgraded")
    assert holders == len(site.cluster.nodes)
    node.ask("DELETE", "/users", {"name": login[0]})
    site.had_first_admin = True
    return "every member has the account"


def next_step(site: Site) -> str:
    for node in site.cluster:
        assert "next_step" in json.loads(_do(site, "status", "--json", f"--admin={node.admin_url}"))
    return "the status of every member has it"


def _change_once_upgraded(site: Site, method: str, path: str, body: object, *, is_released: bool = False) -> None:
    """Send a request whose log entry no older member may get, unless the release has that entry too."""
    reply = site.asked.request(method, path, body)
    if reply.status != 200:
        assert reply.status != 500 and not is_released, reply
        raise RefusedError(reply.message)
    assert is_released or not _is_mixed(site), "an older member cannot apply it"
    site.wait_equal()


def site_revision(site: Site) -> str:
    before = site.asked.get("/site")["revision"] if site.is_0_7_or_later else 0
    body = {"revision": before + 7, "based_on": before, "is_applied": True}
    _change_once_upgraded(site, "PUT", "/site", body, is_released=site.is_0_7_or_later)
    assert {node.get("/site")["revision"] for node in site.cluster} == {before + 7}
    return "every member has the revision"


def demotion(site: Site) -> str:
    name = site.cluster.followers()[-1].name
    _change_once_upgraded(site, "POST", "/members/demote", {"name": name}, is_released=site.is_0_7_or_later)
    for node in site.cluster:
        assert [each["name"] for each in node.get("/members") if each["isLearner"]] == [name]
    wait_for(lambda: site.run("member", "promote", name).returncode == 0, what=f"the vote of {name}")
    return "every member lists the learner, which then votes again"


def _store_queries_login(site: Site, login: dict[str, str]) -> list[dict[str, Any]]:
    """Create a user whose queries would log in like this, and return it as each member lists it. Nobody logs in."""
    user = {"name": "cdc", "password": "cdc-secret", "role": "replication", "queries_as": ADMIN_USER}
    _change_once_upgraded(site, "POST", "/users", user | login, is_released=site.is_0_8_or_later)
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


@contextlib.contextmanager
def _expect_advice_to_upgrade() -> Iterator[None]:
    """Check that a refusal in the body says what to do."""
    try:
        yield
    except RefusedError as refusal:
        if "upgrade every member" not in str(refusal):
            raise AssertionError(f"the refusal does not advise the upgrade: {refusal}") from None
        raise


def member_keep(site: Site) -> str:
    cluster, names = site.cluster, [each.name for each in site.cluster]
    node = cluster.newcomer(f"spare{len(cluster.gone)}")
    node.use(THIS_TREE)
    _do(site, "member", "add", node.name, f"--peer-url={node.peer_url}", "--learner")
    cluster.expect(node, site.asked.get("/members"))
    node.start()
    wait_for(lambda: site.run("member", "promote", node.name).returncode == 0, what=f"the vote of {node.name}")
    done = site.run("member", "keep", *names)
    assert done.returncode == 0, done
    cluster.wait_gone(node)
    assert sorted(each["name"] for each in cluster.leader().get("/members")) == names
    return "a fourth voter is removed"


def await_stop(site: Site) -> str:
    _do(site, "cluster", "await-stop", "--timeout=60s")
    restart(site.asked, THIS_TREE)
    site.application.wait_for_more()
    return "an upgraded member gets its turn, and commits go on"


def await_stop_at_last_member(site: Site) -> str:
    """The release's member must not be told that it may stop, since it cannot keep the others from stopping."""
    node = site.cluster.nodes[-1]
    with _expect_advice_to_upgrade():
        _do(site, "cluster", "await-stop", "--timeout=60s", f"--admin={node.admin_url}")
    assert not _is_mixed(site), "a member of the release has got a turn"
    restart(node, THIS_TREE)
    return "it gets its turn"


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
                files = self.channel.files(node)
                login = self.channel.ports[node.name], LISTENER_USER, LISTENER_PASSWORD
                dump = read_dump(*login, files[0]["name"]) if files else b""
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
        with contextlib.suppress(RefusedError):  # It asks for the next command.
            trial.do(*words)
        try:
            trial.do("source", "give-up", "--yes", old.gtid_executed())
            with _expect_advice_to_upgrade():
                trial.do(*words, f"--leave-out={new.gtid_executed()}")
        except RefusedError:
            assert trial.channel.receiver_status()["mysql_addr"] == address(old)
            trial.write(old)
            raise
        assert not _is_mixed(site), "an older member would not know the copy"
        trial.write(new)
    return "every member sends each row once"


def change_to_gtids(site: Site) -> str:
    with _Trial(site) as trial:
        server = trial.start_server(gtid=False)
        trial.pull(server, mode="position")
        raise_gtid_mode([server], "ON")
        trial.do("source", "stop")
        try:
            trial.do("source", "set", "--mode=gtid")
        finally:
            trial.do("source", "start")
            trial.write(server)
        assert not _is_mixed(site), "an older member cannot apply the change"
        trial.write(server)
        wait_for(lambda: not trial.channel.receiver_status()["by_position"], what="the change", seconds=60)
        trial.write(server)
    return "every member sends each row once"


def reader_ahead(site: Site) -> str:
    """An upgraded member must refuse it. Only an upgraded cluster may record that."""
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
    "cluster await-stop at the last member": await_stop_at_last_member,
    "source failover --leave-out": leave_out,
    "source set --mode gtid": change_to_gtids,
    "a reader that is ahead": reader_ahead,
    "source failover --promote": switchover,
}
MIXED_FROM_0_7 = frozenset({member_keep, leave_out, change_to_gtids, reader_ahead})
"""From an earlier release, these are tried only after the upgrade. Its members may lack what the trial itself needs."""
