"""A real replica of a user with `--tables`: it gets all of its tables, and nothing of others."""

import contextlib
import re
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path

import zstandard

from tests.drills.filtering.workloads import MARKER, TABLES, Workload
from tests.support import backups
from tests.support.cluster import KingbusNode
from tests.support.installations import MARIADB, MYSQL_9, Installation
from tests.support.log_forms import (
    AS_THEY_COME,
    LARGE_ENTRIES,
    LONG_RUNS,
    RUN_TRANSACTIONS,
    form_of,
    pace,
    receiver_away,
    wait_stored,
)
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

_USER, _PASSWORD = "shop", "password of the shop"


def perform(world: World, installation: Installation, seed: int, *, rounds: int = 1) -> int:
    """Returns the number of bytes that the replica was sent."""
    is_mariadb = installation.name == MARIADB
    extra = ["binlog_row_metadata=FULL"] if installation.version >= (8,) else []
    extra += ["log_bin_compress_min_len=10"] if is_mariadb else []
    source = world.server(installation, "source", server_id=1, extra=extra)
    replica = world.server(installation, "replica", server_id=2)
    if seed % 2 and installation.version >= (5, 7):
        replica.execute(f"SET GLOBAL {'slave' if replica.is_old else 'replica'}_parallel_workers=4")
    workload = Workload(seed, installation)
    _run(source, workload.schema())
    if seed % 2 and installation.name in {MYSQL_9, MARIADB}:  # the others have no dump program here
        _seed(replica, source, world.directory / "seed.sql")

    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb" if is_mariadb else "mysql")
    cluster.start_listeners()
    node = cluster.leader()
    _create_user(world, node)
    proxy = world.proxy(source)
    proxy.aim("127.0.0.1", node.listen_port)
    proxy.capture = capture = bytearray()
    replica.change_source(host=proxy.host, port=proxy.port, user=_USER, password=_PASSWORD)
    replica.start_replica()

    form = form_of(seed)
    for number in range(rounds):
        if number % 2 or form != AS_THEY_COME:  # this round is read from the stored log
            replica.stop_replica()
        with receiver_away(cluster, source) if form == LARGE_ENTRIES else contextlib.nullcontext():
            _run(source, workload.round())
        for statement in workload.small(RUN_TRANSACTIONS if form == LONG_RUNS else 0):
            source.execute(statement)
            pace()
        wait_stored(node, source)
        replica.start_replica()
        _assert_equal(replica, source)
        _run(source, workload.refused())
        _skip_refused(replica, source)
        _run(source, ["DROP TABLE IF EXISTS shop.skipped", "INSERT INTO shop.orders () VALUES ()"])
        _assert_equal(replica, source)

    assert _sightings(bytes(capture), "visible"), "the capture lacks the user's own rows"
    leaks = _sightings(bytes(capture), MARKER)
    assert not leaks, f"the replica was sent {leaks[:5]}"
    return len(capture)


def _run(server: MySQLServer, statements: Iterable[str]) -> None:
    for statement in statements:
        server.execute(statement)


def _seed(replica: MySQLServer, source: MySQLServer, file: Path) -> None:
    """Copy the user's tables as the manual says."""
    is_mariadb = source.installation.name == MARIADB
    options = [f"--ignore-table=crm.{table}" for table in (MARKER, "customers2")]
    options += ["--gtid"] if is_mariadb else []
    backups.dump(source, file, "--skip-triggers", *options, "--databases", "crm")
    backups.load(replica, file)
    if is_mariadb:
        _run(replica, ["RESET MASTER", *re.findall("SET GLOBAL gtid_slave_pos=.*'", file.read_text())])


def _create_user(world: World, node: KingbusNode) -> None:
    file = world.directory / "password"
    file.write_text(_PASSWORD)
    options = (
        "--role",
        "replication",
        "--tables",
        TABLES,
        "--accept-cascades",
        "--accept-missing-tables",
        "--password-file",
        str(file),
    )
    created = node.command("user", "create", _USER, *options)
    assert created.returncode == 0, created.stderr


def _assert_equal(replica: MySQLServer, source: MySQLServer) -> None:
    gtids = source.gtid_executed()

    def has_caught_up() -> bool:
        stops = [each for each in replica.replica_errors() if re.search("^SQL|error 1236", each)]
        assert not stops, f"the replica has stopped: {stops}"
        return replica.has_executed(gtids)

    wait_for(has_caught_up, what=gtids, seconds=60, explain=replica.replica_errors)
    is_mariadb = source.installation.name == MARIADB
    has = replica.value("SELECT @@gtid_slave_pos") if is_mariadb else replica.gtid_executed()
    assert has == gtids, f"the replica has {has}, the source {gtids}"
    wanted = {
        name: checksum
        for name, checksum in source.checksums().items()
        if name.startswith("shop.") or name == "crm.customers"
    }
    differences = replica.checksums().items() ^ wanted.items()
    assert not differences, f"tables differ: {sorted(differences)}"


def _skip_refused(replica: MySQLServer, source: MySQLServer) -> None:
    """The dump ends at the source's last transaction, which is then skipped as the manual says."""
    gtid = re.sub(r":1-", ":", source.gtid_executed())
    wait_for(
        lambda: gtid in replica.replica_status()["Last_IO_Error"],
        what=f"an error that names {gtid}",
        seconds=60,
        explain=replica.replica_errors,
    )
    before = re.sub(r"\d+$", lambda number: str(int(number[0]) - 1), source.gtid_executed())
    wait_for(lambda: replica.has_executed(before), what=f"all before {gtid}", seconds=60)
    assert not replica.has_executed(gtid), f"{gtid} was refused, but counts as executed"
    replica.stop_replica()
    if source.installation.name == MARIADB:
        replica.execute("SET GLOBAL gtid_slave_pos = %s", gtid)
    else:
        _run(replica, [f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"])
    replica.start_replica()
    wait_for(lambda: not replica.replica_errors(), what="a new dump", seconds=60)


def _sightings(capture: bytes, word: str) -> list[bytes]:
    """The surroundings of the word, plain or in hexadecimal."""
    pattern = re.compile(f"{word}|{word.encode().hex()}".encode(), re.IGNORECASE)
    return [
        data[max(found.start() - 80, 0) : found.end() + 40]
        for data in _unpacked(capture)
        if (found := pattern.search(data))
    ]


def _unpacked(capture: bytes) -> Iterator[bytes]:
    """The capture, and whatever can be decompressed in it. Shares no parser with kingbus."""
    yield capture
    for found in re.finditer(rb"(\x28\xb5\x2f\xfd)|\x78[\x01\x5e\x9c\xda]", capture):
        unpacker = (zstandard.ZstdDecompressor() if found[1] else zlib).decompressobj()
        pieces = []
        with contextlib.suppress(zlib.error, zstandard.ZstdError):
            # In small steps: MySQL does not close its frames, so an error follows the content.
            for start in range(found.start(), len(capture)):
                pieces.append(unpacker.decompress(capture[start : start + 1]))
                if unpacker.eof:
                    break
        yield b"".join(pieces)
