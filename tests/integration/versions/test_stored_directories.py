"""What released versions stored opens whole: the same files, sets and users, and it goes on.

tests/data/README.md describes the directories. Further ones are taken from `../shared/stored`, or from where `--stored`
says.
"""

import json
import re
import shutil
import socket
from pathlib import Path
from typing import Any

import pymysql
import pytest

from tests.support import servers, workload
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import MYSQL_80, Installation
from tests.support.rds import REGION
from tests.support.scenes.failover import address
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.stored import STORED, Stored, digests, instance_records, read_from, user_names
from tests.support.stored_logins import TOKEN_ACCOUNTS, start_endpoint
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ARCHIVING_FORMS = ("operated", "switched", "waived")
"""The forms with an archive that is not encrypted."""
FORMS_BY_PARAMETER = {"archive": ("*",), "operated": ARCHIVING_FORMS, "tokens": ("tokens",)}


def runs_in_ci(archive: Path, *, is_rebuild: bool) -> bool:
    """CI has the main kinds of directory from every version, and all kinds from the first version and a late one."""
    main_kinds = {"sealed"} if is_rebuild else {"sealed", "mariadb", "operated", "switched", "tokens"}
    return archive.name.partition(".")[0] in main_kinds or archive.parent.name in {"083203a", "b2256776"}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    further: Path = metafunc.config.getoption("--stored")
    (name,) = FORMS_BY_PARAMETER.keys() & metafunc.fixturenames
    patterns = [f"*/{form}.tar.xz" for form in FORMS_BY_PARAMETER[name]]

    def find(directory: Path) -> list[Path]:
        return sorted(path for pattern in patterns for path in directory.glob(pattern))

    found = find(STORED)
    assert found, f"{STORED} has none of {patterns}"
    known = {path.read_bytes() for path in found}
    found += [path for path in find(further) if path.read_bytes() not in known]
    is_rebuild = metafunc.function is test_lost_state_database_is_rebuilt_after_a_binlog_purge
    cases = [path if runs_in_ci(path, is_rebuild=is_rebuild) else nightly(path) for path in found]
    metafunc.parametrize(name, cases, ids=lambda path: f"{path.parent.name}-{path.name.partition('.')[0]}")


def start(node: KingbusNode) -> None:
    """Start it once the ports in its log are free.

    Those of 0.1.0 are in the kernel's ephemeral range, so any other test may hold one for a while.
    """
    for _ in range(4):
        try:
            node.start()
        except AssertionError:
            taken = re.search(r":(\d+): address already in use", node.output())
            if taken is None:
                raise
            wait_until_free(int(taken[1]))
        else:
            return
    node.start()


def wait_until_free(port: int) -> None:
    def is_free() -> bool:
        with socket.create_server(("127.0.0.1", port)):
            return True

    wait_for(is_free, what=f"port {port}", seconds=120, tolerate=(OSError,))


def wait_leading(node: KingbusNode) -> None:
    """Until it answers as the leader, which has applied its whole log then."""
    wait_for(lambda: node.request("GET", "/binlog/syncer/status").status == 200, what="leadership")


def expect_instances(stored: Stored, node: KingbusNode) -> None:
    if "instances" in stored.facts:  # since 0.4.0
        wait_leading(node)
        defaults = {"priority": 50, "is_approved": True, "suspect": None, "is_unexamined": False}  # for older facts
        assert instance_records(node) == [defaults | each for each in stored.facts["instances"]]


def expect_history(stored: Stored, node: KingbusNode) -> None:
    wait_leading(node)
    stored.expect_history(node)


def successor(world: World, facts: dict[str, Any], mysql: Installation | None = None) -> MySQLServer:
    """A new server that has, as if restored from a backup, all that the stored node has."""
    if facts["flavor"] == "mariadb":
        source = world.server(servers.mariadb(), "source", server_id=77)
        source.execute("RESET MASTER")
        source.execute("SET GLOBAL gtid_binlog_state = %s", facts["executed"])
    else:
        source = world.server(mysql or servers.modern(), "source", server_id=77)
        source.execute("SET GLOBAL gtid_purged = %s", f"+{facts['executed']}")
    return source


def write_and_wait(node: KingbusNode, source: MySQLServer) -> None:
    """Applications write only once the relay has the new server. Earlier writes would look like a copy."""
    wait_at(node, source.binlog_position())
    workload.make_tables(source)
    workload.small_transactions(source, 10)
    wait_at(node, source.binlog_position())


def pull_on_by_gtid(world: World, node: KingbusNode, facts: dict[str, Any]) -> None:
    source = successor(world, facts)
    request = {
        "mysql_addr": f"{source.host}:{source.port}",
        "mysql_user": REPLICATION_USER,
        "mysql_password": REPLICATION_PASSWORD,
        "login": "password",
        "flavor": facts["flavor"],
    }
    node.ask("PUT", "/binlog/syncer/start", request)
    write_and_wait(node, source)


def pull_on_by_position(world: World, node: KingbusNode, facts: dict[str, Any]) -> None:
    """Go on at a new server, whose transactions a reader with the last offset must get."""
    source = world.server(servers.modern(), "source", server_id=77, gtid=False)
    source.execute("SET sql_log_bin = 0")  # as if restored from a backup
    workload.make_tables(source)
    name, position = source.binlog_position()
    workload.small_transactions(source, 10)
    done = node.command(
        "source", "failover", "--to", address(source), "--at", f"{name}:{position}", "--accept-unproven"
    )
    assert done.returncode == 0, done.stderr
    epoch = facts["history"][facts["files"][-1]]["epoch"] + 1
    wait_at(node, (f"e{epoch}-{name}", source.binlog_position()[1]))
    read = read_from(node, *facts["reads"][-1]["until"], password=facts["login"]["kb"])
    assert (read["transactions"], read["end"]) == (10, "eof")


def wait_at(node: KingbusNode, end: tuple[str, int]) -> None:
    def is_at_end() -> bool:
        status = node.listener_status()
        return (status["last_binlog_file"], status["last_file_position"]) == end

    wait_for(is_at_end, what=f"the node at {end}", explain=node.receiver_status)


def test_old_data_directory_opens_intact_and_resumes_replication(world: World, archive: Path) -> None:
    """Exported, started, pulled on from a new source, and started a second time."""
    stored = Stored.unpack(archive, world.directory / "stored")
    held = stored.facts["sha256"]
    assert stored.exported("before") == held
    stored.expect_records()

    node = stored.node()
    world.started.append(node)
    start(node)
    stored.expect(node, executed=stored.facts["executed"])
    expect_instances(stored, node)
    expect_history(stored, node)
    stored.expect_connectors(node)
    assert "cannot be read and will be replaced" not in node.output()  # the saved time, and the known replicas

    pull_on = pull_on_by_position if stored.facts.get("mode") == "position" else pull_on_by_gtid
    pull_on(world, node, stored.facts)
    executed = node.status()["executed_gtid_set"]
    assert node.stop() == 0

    start(node)
    stored.expect(node, executed=executed)
    assert node.stop() == 0
    stored.expect_hidden_state()
    after = stored.exported("after")
    closed = {name: digest for name, digest in held.items() if not name.endswith(".open")}
    assert closed.items() <= after.items()


def test_lost_state_database_is_rebuilt_after_a_binlog_purge(world: World, archive: Path) -> None:
    """From the log, and from what was kept when that was cut: sets, files, users and channels."""
    stored = Stored.unpack(archive, world.directory / "stored")
    node = stored.node()
    world.started.append(node)
    start(node)
    first, second, *_ = stored.facts["files"]
    wait_for(node.is_leader, what="leadership")
    before = node.status()["first_index"]
    purged = node.command("binlog", "purge", "--to", second)
    assert purged.returncode == 0, purged.stderr
    wait_for(lambda: node.status()["first_index"] > before, what="the cut of the log")
    purged_set = node.status()["purged_gtid_set"]
    assert node.stop() == 0

    (node.data_dir / "state" / "CURRENT").write_text("rubbish")
    start(node)
    # The whole log: an attempt that then found its port taken may have done it.
    assert "rebuilding the database from the log" in node.log.read_text()
    stored.facts["files"].remove(first)
    stored.facts["purged"] = purged_set
    wait_leading(node)
    wait_for(lambda: node.request("GET", "/ready").status == 200, what="the listener")
    stored.expect(node, executed=stored.facts["executed"])
    expect_instances(stored, node)
    expect_history(stored, node)
    assert node.stop() == 0
    stored.expect_hidden_state()
    stored.expect_records(has_run=True)
    after = stored.exported("after")
    held = stored.facts["sha256"]
    assert after == {name: digest for name, digest in held.items() if name != first}


def test_archive_from_an_earlier_version_can_be_verified_served_and_restored(world: World, operated: Path) -> None:
    """With the file that the log has purged, and the pieces of the open file."""
    stored = Stored.unpack(operated, world.directory / "stored")
    place = stored.directory / "archive"
    oldest = json.loads(min((place / "catalogue").iterdir()).read_text())
    assert oldest["name"] not in stored.facts["files"]
    purged = {oldest["name"]: oldest["sha256"]}
    node = stored.node()
    world.started.append(node)
    node.write_config()
    words = ("--from", str(place), "--config", str(node.config_file))
    verified = run_kingbus("archive", "verify", *words)
    assert verified.returncode == 0, verified.stdout + verified.stderr

    start(node)
    wait_leading(node)
    assert [each["name"] for each in node.get("/backups")] == stored.facts["backups"]
    port = int(node.listener_status()["addr"].rpartition(":")[2])
    served = world.directory / "served"
    password = stored.facts["login"]["kb"]
    servers.fetch_binlogs([*purged], served, port=port, user="kb", password=password)
    assert digests(served) == purged
    assert node.stop() == 0

    # Unpacked again, because the node may have added to the archive.
    shutil.rmtree(place)
    Stored.unpack(operated, stored.directory)
    shutil.rmtree(node.data_dir)
    node.write_config()
    restored = run_kingbus("storage", "restore", *words)
    assert restored.returncode == 0, restored.stderr
    assert stored.exported("restored") == purged | stored.facts["sha256"]
    if "history" in stored.facts:  # since 0.8.0
        stored.expect_hidden_state()
        start(node)
        node.start_listener(user="kb", password=password)
        expect_history(stored, node)


def test_tokens_long_passwords_and_users_of_files_log_in(world: World, tokens: Path) -> None:
    """Only the source's address is given anew. The source knows the long passwords only by their hashes."""
    stored = Stored.unpack(tokens, world.directory / "stored")
    facts, node = stored.facts, stored.node()
    source = successor(world, facts, servers.release(MYSQL_80))
    rds = start_endpoint(world, source, facts["hashes"])
    world.started.append(node)
    start(node)
    wait_leading(node)
    stored.expect(node, executed=facts["executed"])
    status = node.receiver_status()
    assert (status["mysql_user"], status["login"], status["aws_region"]) == ("relay", "aws-iam", REGION)
    assert [each["tables"] for each in node.get("/users") if each["name"] == "cdc"] == [["shop.orders"]]

    for channel in ((), ("--channel", "orders")):
        for words in (("set", "--addr", rds.address), ("start",)):
            done = node.command("source", *words, *channel)
            assert done.returncode == 0, done.stderr
    write_and_wait(node, source)
    dumps = "SELECT user FROM information_schema.processlist WHERE command LIKE 'Binlog%%'"
    wait_for(lambda: set(source.execute(dumps)) == {("relay",), ("agent",)}, what="both dumps", explain=node.output)

    port = int(node.listener_status()["addr"].rpartition(":")[2])
    for user, account in {"cdc": "snapshots", "reports": "reporter", "typed": "typist"}.items():
        login = {"host": node.host, "port": port, "user": user, "password": facts["login"][user]}
        with pymysql.connect(**login) as client, client.cursor() as cursor:
            cursor.execute("SELECT CURRENT_USER()")
            assert cursor.fetchone() == (f"{account}@%",)
    assert {(each.user, each.refusal) for each in rds.logins} == {(each, "") for each in TOKEN_ACCOUNTS}

    # A change of the files still counts, and what has not changed there undoes no command.
    node.configure(users=[each for each in stored.settings["users"] if each["name"] != "reports"])
    node.write_config()
    del facts["login"]["reports"]
    wait_for(lambda: user_names(node) == set(facts["login"]), what="the removal", seconds=90, explain=node.output)
    stored.expect(node, executed=node.status()["executed_gtid_set"])
    assert node.receiver_status()["mysql_addr"] == rds.address
