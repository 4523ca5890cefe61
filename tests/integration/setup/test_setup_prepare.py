"""`kingbus setup prepare` reads real servers, changes none, and gives advice that works."""

import itertools
import re
import stat

import pymysql
import pytest

from kingbus.setup.folder.site import Site
from tests.support import installations, processes, servers
from tests.support.cluster import run_kingbus
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.mysql, pytest.mark.process]

NODES = ("127.0.90.1", "127.0.90.2", "127.0.90.3")
MARIADB_DEFAULTS = (*("log_slave_updates=OFF", "sync_binlog=0", "binlog_format=MIXED", "gtid_strict_mode=OFF"),)
MYSQL_DEFAULTS = ("gtid_mode=OFF", "enforce_gtid_consistency=OFF")


def address(server):
    return f"{server.host}:{server.port}"


def state(server):
    status = server.replica_status()
    return (
        server.execute("SHOW GLOBAL VARIABLES"),
        server.execute("SELECT user, host FROM mysql.user"),
        server.value("SELECT @@log_bin") and server.binlog_position(),
        [status.get(name) for name in ("Source_Port", "Replica_SQL_Running")],
    )


@pytest.mark.parametrize("flavor", ["mariadb", "modern"])
def test_prepare_leads_from_default_settings_and_refuses_unfit_sites(world, tmp_path, flavor):
    installation, is_mariadb = getattr(servers, flavor)(), flavor == "mariadb"
    defaults = MARIADB_DEFAULTS if is_mariadb else MYSQL_DEFAULTS
    primary = world.server(installation, "db1", server_id=1, extra=defaults)
    unlogged = ("skip_log_bin",) if is_mariadb else ()
    replica = world.server(installation, "db2", server_id=2, extra=(*defaults, *unlogged))
    both = {address(each): each for each in (replica, primary)}
    folders = (tmp_path / f"site{number}" for number in itertools.count())

    def prepare(folder, listed=both, password=ADMIN_PASSWORD):
        before = [state(each) for each in both.values()]
        options = ("--as", ADMIN_USER, "--nodes", ",".join(NODES), "--to", str(folder))
        environment = {"KINGBUS_TARGET_PASSWORD": password}
        done = run_kingbus("setup", "prepare", *listed, *options, environment=environment)
        assert [state(each) for each in both.values()] == before
        return done

    def refuses(*texts, **options):
        done = prepare(folder := next(folders), **options)
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1), done
        assert all(text in done.stderr for text in texts), done
        assert not folder.exists()

    def replicates(name):
        primary.execute(f"CREATE DATABASE {name}")
        end = primary.binlog_position()
        columns = ("Relay_Source_Log_File", "Exec_Source_Log_Pos")
        wait_for(
            lambda: tuple(map(replica.replica_status().get, columns)) >= end,
            what="the replica to catch up",
            tolerate=(pymysql.Error,),
            explain=replica.replica_status,
        )

    refuses("two primaries", *both)
    refuses(address(replica), "Access denied", password="wrong")
    refuses("Access denied", "KINGBUS_TARGET_PASSWORD", password="")
    closed = f"127.0.0.1:{processes.free_port()}"
    refuses(closed, listed=[*both, closed])
    file, position = primary.binlog_position()
    replica.change_source(host=primary.host, port=primary.port, auto_position=False, file=file, position=position)
    replica.start_replica()
    replicates("shop")
    refuses(f"{address(primary)}, which is not listed", listed=[address(replica)])
    alone = prepare(next(folders), [address(primary)])
    assert f":{replica.port} (server id 2)" in alone.stdout, alone
    assert ("at the unlisted replicas too" in alone.stdout) != is_mariadb
    assert "GRANT OPTION" not in alone.stdout

    done = prepare(folder := next(folders))
    assert (done.returncode, "NOT READY" in done.stdout) == (0, True), done
    assert f"primary  {address(primary)}" in done.stdout and "not listed" not in done.stdout
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    files = {each.name: each.read_bytes() for each in folder.iterdir()}
    assert {"haproxy.cfg", "cluster.key", *(f"{each}.bundle" for each in NODES)} <= set(files)
    assert files[".gitignore"] == b"*\n"
    assert Site.load(folder).admin.name == ADMIN_USER
    again = prepare(folder)
    assert (again.returncode, "exists already" in again.stderr) == (1, True), again
    assert {each.name: each.read_bytes() for each in folder.iterdir()} == files

    for places, statement in re.findall(r"[Rr]un at (.+?): (SET .+);", done.stdout):
        for place in places.split(", "):
            both[place].execute(statement)
    edits = re.findall(r"At (\S+), add the lines of (\S+) to my.cnf(.*)", done.stdout)
    assert [place for place, _, _ in edits] == list(both)
    for place, file, rest in edits:
        assert ("restart" in rest) == (is_mariadb and both[place] is replica)
        for statement in re.findall(r"((?:SET|STOP|START) [^;]+);", rest):
            both[place].execute(statement)
        if "restart" in rest:
            both[place].set_extra([*defaults, *(folder / file).read_text().splitlines()])
            both[place].restart()
            replica.start_replica()
    replicates("bank")
    assert not primary.value("SELECT @@read_only")
    ready = prepare(next(folders))
    assert (ready.returncode, "NOT READY" in ready.stdout) == (0, False), ready

    replica.execute("CREATE DATABASE stray")
    refuses(f"{address(replica)} has errant transactions")


@pytest.mark.thorough
def test_old_dump_thread_of_a_reconnected_replica_is_no_unlisted_replica(world, tmp_path):
    """With semi-sync, such a thread outlives its connection at an idle MySQL 5.7."""
    extra = [f"plugin_load_add=semisync_{side}.so" for side in ("master", "slave")]
    primary, *replicas = listed = [
        world.server(servers.release(installations.MYSQL_57), f"db{n}", server_id=n, extra=extra) for n in (1, 2, 3)
    ]

    def prepare(listed):
        options = ("--as", ADMIN_USER, "--nodes", ",".join(NODES), "--to", str(tmp_path / f"site{len(listed)}"))
        environment = {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        done = run_kingbus("setup", "prepare", *map(address, listed), *options, environment=environment)
        assert done.returncode == 0, done
        return done.stdout

    primary.execute("SET GLOBAL rpl_semi_sync_master_enabled = ON")
    for replica in replicas:
        replica.execute("SET GLOBAL rpl_semi_sync_slave_enabled = ON")
        replica.change_source(host=primary.host, port=primary.port)
    for replica in replicas * 3:
        replica.stop_replica()
        replica.start_replica()
        wait_for(lambda each=replica: each.replica_status()["Replica_IO_Running"] == "Yes", what="a connection")
    assert "not listed" not in prepare(listed)
    assert "not listed" in prepare(listed[:2])


def test_an_administrator_who_cannot_see_replication_is_led_to_a_relay_only_site(world, tmp_path):
    primary = world.server(servers.mariadb(), "db1", server_id=1)
    primary.execute("CREATE USER admin IDENTIFIED BY 'admin-secret'")
    primary.execute("GRANT SELECT, CREATE USER, REPLICATION SLAVE ON *.* TO admin WITH GRANT OPTION")
    options = ("--as", "admin", "--nodes", ",".join(NODES), "--to", str(tmp_path / "site"))
    words, environment = ("setup", "prepare", address(primary), *options), {"KINGBUS_TARGET_PASSWORD": "admin-secret"}
    refused = run_kingbus(*words, environment=environment)
    assert refused.returncode == 1 and "--until relay" in refused.stderr, refused
    done = run_kingbus(*words, "--until", "relay", environment=environment)
    assert done.returncode == 0, done
