"""Every command and statement of the pages for operators works as it is written there."""

import contextlib
import json
import re
import shlex
import shutil
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait

import pymysql
import pytest

from tests.support import backups, processes, seeds, workload
from tests.support.cluster import LISTENER_PASSWORD
from tests.support.installations import Installation
from tests.support.manual import (
    PAGES,
    PASSWORD,
    REFERENCE,
    SECTIONS,
    Machines,
    Reader,
    login,
    statements,
    text_of,
    three_nodes,
    typed_parts,
)
from tests.support.servers import MySQLServer, assert_same_binlog
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

SETTINGS = (
    "upgrading",
    "sources",
    "other-sources",
    "channels",
    "security",
    "passwords",
    "sql",
    "cli",
    "binlog-files",
)
COPIES = ("replicas", "fixed-list", "troubleshooting", "archive", "recovery")
SOURCES = ("scaling", "admin-api", "semi-sync", "reserved-connection", "source-failover", "gaps", "promotion", "rejoin")
GUARD = "guard"
MARIADB = ("mariadb", "seed")
GTIDS_ON = "gtids-on"
UNINSTALL = "uninstall"
ELSEWHERE = {
    "cdc": "test_smallest_drills.py",
    "import": "test_import.py",
    "login-tokens": "test_login_tokens.py",
    **dict.fromkeys(("program", "install"), "test_installation.py"),
    "chart": "test_chart.py, and scripts/drill kubernetes",
    "compose": "test_installation.py, without Docker",
    "kubernetes": "test_deployment.py, without a machine that runs pods",
    "pod-drain": "scripts/drill kubernetes",
    **dict.fromkeys(("dead-host", "lost-pods", "restore-in-pod"), "test_kubernetes_repairs.py"),
    "manifest-repairs": "the tests of `member add`, without pods",
    "setup": "scripts/drill site",
    "newer-python": "scripts/drill site --year",
    **dict.fromkeys(
        ("replacing", "adding", "retiring", "new-secrets", "site-upgrade", "lost-folder"), "scripts/drill site --year"
    ),
    **dict.fromkeys(("patch-day", "members"), "scripts/drill site --emergencies"),
    "disaster": "scripts/drill site --emergencies, and test_site_pages.py for logs that differ",
    **dict.fromkeys(("replica-user", "copy-accounts", "priorities", "incident"), "test_site_pages.py"),
    "security-by-hand": "test_prompt.py",
    **dict.fromkeys(("quickstart", "one-node"), "test_quickstart.py"),
    "relay-account": "test_logged_accounts.py",
    "moving-out": "test_moving_readers.py",
    **dict.fromkeys(("relay-setup", "relay-replacing", "relay-new-secrets", "relay-to-failover"), "test_relay_site.py"),
    "readiness": "test_readiness.py",
    "restored-source": "test_restored_source.py",
    "source-tls": "test_source_tls.py",
    "table-filters": "test_filter_drills.py",
    "tools": "test_percona_and_gh_ost.py",
    "trial": "test_trial.py",
    "undo": "test_undo_drills.py",
    "verify": "test_verify.py",
}
EXAMPLE = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
"""The server_uuid that the pages show."""
HAS_RESERVED_CONNECTION = (
    "SELECT COUNT(*) FROM mysql.global_grants WHERE user = 'repl' AND priv = 'SERVICE_CONNECTION_ADMIN'"
)


def test_every_documentation_page_with_commands_is_covered_by_a_test() -> None:
    pages = {page for page in SECTIONS if typed_parts(text_of(page))}
    chapters = [*PAGES.glob("*.md"), *REFERENCE.glob("*.md")]
    shown = sum(len(typed_parts(chapter.read_text())) for chapter in chapters)
    assert shown == sum(len(typed_parts(text_of(page))) for page in pages)
    assert pages == {*SETTINGS, *COPIES, *SOURCES, GUARD, *MARIADB, GTIDS_ON, UNINSTALL, *ELSEWHERE}


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


def last_of(source: MySQLServer) -> str:
    """The GTID of its last transaction."""
    uuid, _, numbers = source.gtid_executed().rpartition(":")
    return f"{uuid}:{numbers.rpartition('-')[2]}"


def run(server: MySQLServer, commands: Sequence[str]) -> None:
    for each in commands:
        server.execute(each)


def attach(replica: MySQLServer, machines: Machines) -> None:
    """To the first node, by an ordinary user."""
    replica.stop_replica()
    replica.change_source(host="127.0.0.1", port=machines.replica_port, user="replica", password=PASSWORD)
    replica.start_replica()


def follows(replica: MySQLServer, source: MySQLServer) -> None:
    workload.small_transactions(source, 3)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()


@pytest.mark.thorough
def test_documented_commands_for_channels_accounts_and_certificates_run_successfully(
    world: World, modern: Installation
) -> None:
    """Channels, passwords, accounts and certificates."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    other = world.server(modern, "other", server_id=2)
    with three_nodes(world.directory / "kingbus", source) as machines:
        reader = Reader(machines, *SETTINGS)
        machines.add_site_logins()
        reader.typed("upgrading", codes=(0, 1))  # members may still be connecting
        reader.typed("upgrading")
        assert "can be used as" in reader.typed("sources")
        run(source, [*reader.statements("other-sources"), "SET sql_log_bin = 1"])

        words = {"orders1": other, "5307": processes.free_port()}
        assert "orders" in reader.typed("channels", words)
        reader.typed("channels")

        attach(other, machines)
        follow_accounts(reader, machines, source, other)
        assert "shop.orders" in reader.typed("binlog-files")
        reader.assert_whole()


def follow_accounts(reader: Reader, machines: Machines, source: MySQLServer, replica: MySQLServer) -> None:
    """People and replicas log in."""
    (fingerprint,) = re.findall(r"public key: (\S+)", reader.typed("security"))
    as_kim = reader.next("security", "sh", {"3f9a…": fingerprint})
    machines.typed(as_kim)
    reader.typed("security", {"3f9a…": fingerprint})
    machines.typed(as_kim)  # ben may not issue certificates
    (name, secret) = (machines.place / "kim.token").read_text().strip().split(":")

    def administer(commands: Sequence[str]) -> None:
        """At a node's prompt."""
        connection = pymysql.connect(
            host="127.0.0.1", port=machines.replica_port, user=name, password=secret, ssl_disabled=True
        )
        with contextlib.closing(connection), connection.cursor() as cursor:
            for each in commands:
                cursor.execute(each)

    chosen = {"…": "chosen"}
    administer(reader.statements("security", chosen))
    user = {"replica_2": "replica"}
    administer(reader.statements("passwords", user))
    run(replica, reader.statements("passwords"))
    administer(reader.statements("passwords", user))
    follows(replica, source)

    reader.typed("security")
    words = {**chosen, "10.1.%": "127.0.0.%", "/etc/mysql": machines.place}
    at_node, at_replica = reader.next("security", "sql", words).split("-- on the replica")
    administer(statements(at_node))
    replica.stop_replica()
    run(replica, statements(at_replica))
    replica.start_replica()
    follows(replica, source)
    assert "peerURLs" in reader.typed("security")
    approved = reader.typed("security", {"db4": replica})
    assert f"guards may log in at {address(replica)}" in approved
    # test_guard_password.py shows that commands verify a server once the authority is named.
    assert "KINGBUS_TARGET_TLS_CA=" in reader.next("security", "sh")

    assert "GRANT" in reader.typed("sql", {" -p": " -p -e 'SHOW GRANTS'"})
    administer(reader.statements("sql", chosen))
    with_token = {"3f9a…": f"{fingerprint} --token-file admin.token"}  # it would ask for it
    assert "3 of 3 members up" in reader.typed("cli", with_token)


@pytest.mark.thorough
def test_documented_commands_for_replicas_backups_and_the_archive_run_successfully(
    world: World, modern: Installation
) -> None:
    """Replicas, backups and the archive, a mistake, and the loss of everything."""
    source, replica, restored = (
        world.server(modern, name, server_id=number) for number, name in enumerate(("source", "replica", "restored"), 1)
    )
    workload.make_tables(source)
    archive = world.directory / "archive"
    archive.mkdir()
    settings = {"archive": f"{{to: {archive}, open-every: 1s}}"}
    with three_nodes(world.directory / "kingbus", source, settings) as machines:
        reader = Reader(machines, *COPIES)
        follow_replicas(reader, machines, source, replica)

        restored.execute("RESET BINARY LOGS AND GTIDS")
        reader.typed("replicas", {"db4": restored})
        assert restored.checksums() == source.checksums()
        follow_changed_account(machines, source, restored)
        follow_fixed_list(reader, machines, source, replica)
        follow_archive(reader, machines, source)
        follow_recovery(reader, machines, source, restored)

        def archived() -> bool:
            told = json.loads(machines.typed("kingbus archive status --json"))
            return bool(told["recoverable_gtid_set"] == source.gtid_executed())

        wait_for(archived, what="everything to be in the archive")
        machines.stop()
        follow_disaster(machines, source)
        reader.assert_whole()


def follow_replicas(reader: Reader, machines: Machines, source: MySQLServer, replica: MySQLServer) -> None:
    """One is attached, and asked what it has applied."""
    run(replica, statements(reader.typed("replicas")))
    source.execute("CREATE USER monitor IDENTIFIED BY 'asks'")
    source.execute("GRANT REPLICATION CLIENT ON *.* TO monitor")
    follows(replica, source)
    reader.typed("troubleshooting", {"...": "asks"}, codes=(0, 1))
    reader.typed("troubleshooting", {"FILE": "pw"})
    reader.next("replicas", "sql")  # what the first command has printed
    reader.next("replicas", "sql")  # test_moving_replicas.py goes back to the source


def follow_changed_account(machines: Machines, source: MySQLServer, seeded: MySQLServer) -> None:
    """A seeded replica knows the accounts of its dump, and has no transaction of its own."""
    source.execute("ALTER USER monitor IDENTIFIED BY 'another'")
    attach(seeded, machines)
    follows(seeded, source)
    assert seeded.gtid_executed() == source.gtid_executed()
    run(seeded, ["STOP REPLICA", "RESET REPLICA ALL"])


def follow_fixed_list(reader: Reader, machines: Machines, source: MySQLServer, replica: MySQLServer) -> None:
    """The replica keeps that one instead."""
    replica.stop_replica()
    replica.execute("SELECT asynchronous_connection_failover_reset()")
    rest = f"SOURCE_HOST='127.0.0.1', SOURCE_PORT={machines.replica_port}"
    run(replica, reader.statements("fixed-list", {"…": rest}))
    replica.start_replica()
    follows(replica, source)


def follow_archive(reader: Reader, machines: Machines, source: MySQLServer) -> None:
    """Backups are noted, and the open file is put together."""
    archive, executed = machines.place.parent / "archive", source.gtid_executed()
    machines.typed(f"kingbus backup note full-2026-12-13 --gtids {executed}")
    words = {f"{EXAMPLE}:1-81233": executed, "/backup/full-2026-12-20": "all.sql"}
    assert "full-2026-12-20" in reader.typed("archive", words)
    reader.typed("archive", {"/mnt/archive": archive})

    name = source.binlog_files()[-1]
    piece = wait_for(lambda: next(archive.glob(f"open/*-{name}-*"), None), what="the open file")
    assert piece is not None
    begin = f"{archive}/open/{piece.name.partition('-')[0]}-{name}"
    script = reader.next("archive", "sh", {"open/0000000007-binlog.000007": begin})

    def is_whole() -> bool:
        machines.typed(script)
        made = machines.place / "binlog.000007"
        assert_same_binlog(made, source.binlog_path(name), is_open=True)
        return True

    wait_for(is_whole, what="the rest of it", tolerate=(AssertionError,), every=1)


def follow_recovery(reader: Reader, machines: Machines, source: MySQLServer, restored: MySQLServer) -> None:
    """The restored server is brought up to a mistake, then past it, and gives a table back."""

    def restore() -> None:
        run(restored, ["DROP DATABASE shop", "RESET BINARY LOGS AND GTIDS"])
        backups.load(restored, machines.place / "shop.sql")

    backups.dump(source, machines.place / "shop.sql")
    workload.small_transactions(source, 5)
    before = source.checksums()
    source.execute("DELETE FROM shop.orders")
    deleted = last_of(source)
    workload.small_transactions(source, 5)
    words = {"db7": restored, "/backup/": "", f"{EXAMPLE}:4711": deleted}
    assert "shop.orders" in reader.typed("recovery")
    restore()
    reader.typed("recovery", words)
    assert restored.checksums() == before
    restore()
    reader.typed("recovery", words)
    assert restored.gtid_executed() == source.gtid_executed()
    reader.typed("recovery", {"db7": restored})
    assert source.checksums() == restored.checksums()
    reader.next("recovery", "sh")  # MariaDB's form, which test_data_migrations.py runs


def follow_disaster(machines: Machines, source: MySQLServer) -> None:
    """Run the `storage` commands, which need no systemd: recover one directory, and restore another."""
    script = machines.fitted("\n".join(text for _, text in typed_parts(text_of("disaster"))))
    look, recover, restore = re.findall(r"^kingbus storage (?:recover|restore) .*", script, re.MULTILINE)
    assert "Last index" in machines.typed(look, codes=(2,))
    assert "is the only voter" in machines.typed(f"{recover} 2>&1")
    shutil.rmtree(machines.place / "data1")
    restore = restore.replace("/mnt/archive", str(machines.place.parent / "archive"))
    assert source.gtid_executed() in machines.typed(restore)
    machines.start(1, "kingbus run --config node1.yaml")


@pytest.mark.thorough
def test_documented_commands_for_chained_relays_and_source_failover_run_successfully(
    world: World, modern: Installation
) -> None:
    """A second tier of relays, replicas that become the source, lost and stray transactions."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    candidate = world.server(modern, "candidate", server_id=2)
    relay = world.node("relay1")
    relay.start()
    with three_nodes(world.directory / "kingbus", source) as machines:
        reader = Reader(machines, *SOURCES)
        machines.add_site_logins()
        reader.typed("scaling", {"https://relay1:9595": relay.admin_url})
        assert "scripts/bench" in reader.next("scaling", "sh")  # that takes minutes
        wait_for(
            lambda: relay.status()["executed_gtid_set"] == source.gtid_executed(),
            what="the second tier",
            explain=relay.receiver_status,
        )
        made = json.loads(reader.typed("admin-api", {f"{EXAMPLE}:23": last_of(source)}))["data"]
        known = {"recovery-5f0c21aa": made["user"], "…": made["password"]}
        run(candidate, reader.statements("admin-api", known))
        candidate.wait_for_gtids(made["end"]["gtid_set"])

        attach(candidate, machines)
        follows(candidate, source)
        promote = f'mysql {login(candidate)} -e "STOP REPLICA; RESET REPLICA ALL"'
        to = {"promote db3": promote, "db3": candidate}
        assert address(candidate) in reader.typed("source-failover", to)
        workload.small_transactions(candidate, 3)
        wait_for_gtids(machines, candidate)
        back = {"db4": source, "mysql -h": f"mysql {login(source)} -h"}
        assert address(source) in reader.typed("source-failover", back)
        run(source, ["STOP REPLICA", "RESET REPLICA ALL"])
        assert source.checksums() == candidate.checksums()
        lose_transactions(reader, machines, source, candidate)
        switch_over(reader, source, candidate)
        leave_stray_transaction(reader, machines, candidate, source)
        assert "commits are safe" in reader.typed("semi-sync")
        run(source, reader.statements("reserved-connection"))
        assert source.value(HAS_RESERVED_CONNECTION)
        reader.assert_whole()


def lose_transactions(reader: Reader, machines: Machines, source: MySQLServer, direct: MySQLServer) -> None:
    """The source purges what the relay lacks, and only a direct replica has received."""
    machines.typed(f"kingbus source stop; kingbus source set --addr {address(source)}")
    before = source.gtid_executed()
    workload.small_transactions(source, 3)
    gap = source.value("SELECT GTID_SUBTRACT(@@global.gtid_executed, %s)", before)
    direct.change_source(host=source.host, port=source.port)
    direct.start_replica()
    direct.wait_for_gtids(source.gtid_executed())
    source.execute("FLUSH BINARY LOGS")
    source.purge_closed_files()
    workload.small_transactions(source, 3)
    machines.typed("kingbus source start", codes=(1,))
    reader.typed("gaps", {"3e11fa47-…:1001-1200": gap})
    wait_for_gtids(machines, source)


def switch_over(reader: Reader, old: MySQLServer, new: MySQLServer) -> None:
    """One command promotes a replica, and the old source returns as a replica of the relay."""
    new.execute("SET GLOBAL super_read_only = ON")
    told = reader.typed("promotion", {"db2": new})
    assert f"{address(old)} is read-only" in told
    assert f"{address(new)} is writable" in told
    reader.typed("rejoin", {"db1": old})
    follows(old, new)


def leave_stray_transaction(reader: Reader, machines: Machines, old: MySQLServer, new: MySQLServer) -> None:
    """The source is lost with a last transaction that only the relay has received."""
    run(new, ["STOP REPLICA", "RESET REPLICA ALL"])
    old.execute("CREATE USER stray@localhost")
    stray = old.value("SELECT GTID_SUBTRACT(@@global.gtid_executed, %s)", new.gtid_executed())
    wait_for_gtids(machines, old)
    old.kill9()
    new.execute("SET GLOBAL read_only = OFF")
    workload.small_transactions(new, 3)
    failover = f"kingbus source failover --to {address(new)}"
    assert f"give-up {stray}" in machines.typed(f"{failover} 2>&1", codes=(1,))
    assert "CREATE USER" in reader.typed("gaps", {"3e11fa47-…:1201": stray})
    machines.typed(f"{failover} --wait 120s")
    wait_for_gtids(machines, new)


def wait_for_gtids(machines: Machines, source: MySQLServer) -> None:
    def has_all() -> bool:
        told = json.loads(machines.typed("kingbus status --json"))["node"]["executed_gtid_set"]
        return bool(source.value("SELECT GTID_SUBSET(@@global.gtid_executed, %s)", told))

    wait_for(has_all, what="the relay to have all of the source")


@pytest.mark.thorough
def test_documented_guard_setup_fails_over_from_a_dead_source_automatically(world: World, modern: Installation) -> None:
    """The page leads from two empty servers to a guard that replaces a dead source."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    candidate = world.server(modern, "candidate", server_id=2)
    other = world.server(modern, "other", server_id=3)
    with three_nodes(world.directory / "kingbus", source) as machines:
        reader = Reader(machines, GUARD)
        login = reader.statements(GUARD)
        for server in (source, candidate, other):
            run(server, login)
        assert "MariaDB" in reader.next(GUARD, "sql")
        words: dict[str, object] = {"db2": candidate, "db3": other}
        (machines.place / "guard.password").write_text("guard-password\n")
        words["--as guard"] = "--as guard --target-password-file guard.password"
        with ThreadPoolExecutor(1) as thread:
            typed = thread.submit(reader.typed, GUARD, words)
            while not wait([typed], timeout=0.1).done:
                for cloned in (candidate, other):
                    if not cloned.is_running:
                        cloned.start()  # as its service manager would
        typed.result()
        account, command = reader.next(GUARD, "sh").splitlines()
        machines.typed(account)
        assert "systemctl" in reader.next(GUARD, "sh")  # tests/unit/conf checks the unit
        reader.assert_whole()
        log = machines.place / "guard.log"
        guard = processes.start(
            ["bash", "-c", f"exec {command}"],
            log=log,
            environment=machines.environment,
            directory=machines.place,
        )
        try:
            ready = f"Automatic failover: ready, to {address(candidate)}"
            wait_for(lambda: ready in machines.typed("kingbus status"), what=ready, explain=log.read_text)
            confirmed = source.checksums()
            source.kill9()
            done = f"promoted {address(candidate)}"
            wait_for(lambda: done in log.read_text(), what=done, explain=log.read_text)
        finally:
            processes.stop(guard, seconds=20)
        assert candidate.checksums() == confirmed
        workload.small_transactions(candidate, 3)


@pytest.mark.thorough
def test_documented_uninstall_steps_keep_the_source_and_its_replica_working(world: World, modern: Installation) -> None:
    """A semi-sync source goes on committing without the relay, and its replica follows."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    replica = world.server(modern, "replica", server_id=2)
    with three_nodes(world.directory / "kingbus", source) as machines:
        Reader(machines, "semi-sync").typed("semi-sync")
        run(replica, statements(Reader(machines, "replicas").typed("replicas")))
        follows(replica, source)

        reader = Reader(machines, UNINSTALL)
        reader.typed(UNINSTALL)
        assert replica.value("SELECT @@server_uuid") in reader.typed(UNINSTALL)
        run(replica, reader.statements(UNINSTALL, {"source-password": PASSWORD}))
        reader.typed(UNINSTALL)
        reader.next(UNINSTALL, "sh")  # test_installation.py has a machine of its own for that
        reader.assert_whole()
    follows(replica, source)
    assert int(replica.replica_status()["Source_Port"]) == source.port


@pytest.mark.thorough
def test_documented_sql_statements_attach_a_mariadb_replica_to_the_relay(world: World, mariadb: Installation) -> None:
    """A replica is attached and added, and an empty server is seeded."""
    source = world.server(mariadb, "source", server_id=1)
    workload.make_tables(source)
    replica = world.server(mariadb, "replica", server_id=2)
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb")
    cluster.start_listeners()
    node, machines = cluster.nodes[0], Machines(world.directory / "kingbus", source)
    reader = Reader(machines, *MARIADB)
    words = {"db2": node.host, "3390": node.listen_port, "...": LISTENER_PASSWORD}
    run(replica, reader.statements("mariadb", words))
    replica.start_replica()
    follows(replica, source)

    admin = {"kingbus instance": f"KINGBUS_ADMIN={node.admin_url} kingbus instance"}
    _clone, add = reader.next("seed", "sh", {"db4": replica, **admin}).splitlines()  # test_quickstart.py clones
    assert f"{address(replica)} is a read-only replica" in machines.typed(add)
    empty = world.server(mariadb, "empty", server_id=3)
    words = {"db4": empty, "'conf/seed-mariadb.sh /var/lib/mysql'": shlex.quote(seeds.backing_up(empty)), **admin}
    seeds.supervised(empty, lambda: reader.typed("seed", words))
    follows(empty, source)
    reader.assert_whole()


@pytest.mark.thorough
def test_documented_steps_move_a_mariadb_replica_from_positions_to_gtids(world: World, mariadb: Installation) -> None:
    source = world.server(mariadb, "source", server_id=1)
    workload.make_tables(source)
    replica = world.server(mariadb, "replica", server_id=2)
    with three_nodes(world.directory / "kingbus", source) as machines:
        reader, port = Reader(machines, GTIDS_ON), processes.free_port()
        first = source.binlog_files()[0]
        wait_for(lambda: first in machines.typed("kingbus binlog list"), what="the relay's first file")
        by_position = {"auto_position": False, "file": first, "position": 4}
        replica.change_source(
            host="127.0.0.1", port=machines.replica_port, user="replica", password=PASSWORD, **by_position
        )
        replica.start_replica()
        follows(replica, source)

        reader.typed(GTIDS_ON, {"0.0.0.0:3307": f"127.0.0.1:{port}"})
        follows(replica, source)
        replica.stop_replica()
        run(replica, reader.statements(GTIDS_ON, {"3307": port}))
        replica.start_replica()
        follows(replica, source)
        assert replica.replica_status()["Using_Gtid"] == "Slave_Pos"
        reader.assert_whole()
