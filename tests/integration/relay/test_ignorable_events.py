"""Events of an unknown type that are marked as ignorable, at every place of a real server's file, pass all readers."""

from pathlib import Path

import pymysql
import pytest

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, FLAG_IGNORABLE, EventHeader
from tests.support import servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, run_kingbus
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SECRET, PASSWORD = b"of any table", "only-the-shop-1"


def _put_ignorable_event_after_each(path: Path) -> None:
    """Rewrite a closed file of MySQL 5.7, whose GTID events state no lengths."""
    rest = path.read_bytes()
    made, rest = rest[:FIRST_EVENT_POSITION], rest[FIRST_EVENT_POSITION:]
    while rest:
        header = EventHeader.decode(rest)
        events, rest = [(header.type, rest[19 : header.size - 4], header.flags)], rest[header.size :]
        if header.type not in {EventType.FORMAT_DESCRIPTION, EventType.ROTATE}:
            events.append((100, SECRET, FLAG_IGNORABLE))
        for type_, body, flags in events:
            fields = {"server_id": header.server_id, "timestamp": header.timestamp, "flags": flags}
            made += build_event(type_, body, crc=True, log_pos=len(made) + 23 + len(body), **fields)
    path.write_bytes(made)


def test_ignorable_events_pass_filters_searches_recovery_undo_and_import(world: World) -> None:
    source = world.server(servers.old(), "source", server_id=1)
    for name in ("shop", "other"):
        source.execute(f"CREATE DATABASE {name}")
        source.execute(f"CREATE TABLE {name}.t (id INT PRIMARY KEY)")
    for key in range(20):
        source.execute(f"INSERT INTO {'shop' if key % 2 else 'other'}.t VALUES ({key})")
    source.execute("DELETE FROM shop.t WHERE id < 6")
    uuid, last = source.server_uuid(), int(source.gtid_executed().rpartition("-")[2])
    mistake, file = f"{uuid}:{last}", source.binlog_position()[0]
    source.execute("INSERT INTO shop.t VALUES (100)")
    source.execute("FLUSH BINARY LOGS")
    _put_ignorable_event_after_each(source.binlog_path(file))
    cluster = world.cluster(count=1)
    cluster.start_receiver(source)
    cluster.start_listeners()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    node = cluster.nodes[0]

    def run(*words: str) -> str:
        done = run_kingbus(
            *words, environment={"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    assert mistake in run("binlog", "find", "--table", "shop.t", "--kind", "delete")
    assert mistake in run("binlog", "events", file, "--rows", "--limit", "1000")
    login = {"host": "127.0.0.1", "port": node.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    with pymysql.connect(**login) as link, link.cursor() as cursor:
        cursor.execute(f"SHOW BINLOG EVENTS IN '{file}'")
        shown = cursor.fetchall()
    assert sum(row[2] == "Type 100" for row in shown) == (len(shown) - 2) // 2
    assert shown[-1][4] == source.binlog_path(file).stat().st_size

    secret = world.directory / "password"
    secret.write_text(PASSWORD)
    options = "--tables=shop.*", "--accept-cascades", f"--password-file={secret}"
    run("user", "create", "shop", "--role=replication", *options)
    replica = world.server(servers.old(), "replica", server_id=2, extra=["relay_log_purge=OFF"])
    place = {"auto_position": False, "file": source.binlog_files()[0]}
    replica.change_source(host="127.0.0.1", port=node.listen_port, user="shop", password=PASSWORD, **place)
    replica.start_replica()
    names = "Relay_Source_Log_File", "Exec_Source_Log_Pos"
    wait_for(
        lambda: tuple(map(replica.replica_status().get, names)) == source.binlog_position(),
        what="the source's position",
        explain=replica.replica_status,
    )
    assert replica.execute("CHECKSUM TABLE shop.t") == source.execute("CHECKSUM TABLE shop.t")
    relay_logs = [each.read_bytes() for each in replica.directory.rglob("*relay*.0*")]
    assert relay_logs
    assert not any(SECRET in each for each in relay_logs)
    replica.stop()

    restored = world.server(servers.old(), "restored", server_id=3)
    options = "--backup-gtids", "", "--without", mistake, "--only", "shop.*"
    run("recover", "run", "--target", f"mysql://{ADMIN_USER}@127.0.0.1:{restored.port}", *options)
    run("recover", "undo", "--target", f"mysql://{ADMIN_USER}@127.0.0.1:{source.port}", mistake, "--apply")
    assert source.value("SELECT COUNT(*) FROM shop.t") == 11
    assert restored.execute("CHECKSUM TABLE shop.t") == source.execute("CHECKSUM TABLE shop.t")

    archive = str(world.directory / "archive")
    run("archive", "import", str(source.binlog_path(file).parent), "--to", archive, "--last-file", file)
    run("archive", "verify", "--from", archive, "--config", str(node.config_file))
