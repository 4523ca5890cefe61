"""Write this commit's data directories and sites' folders to tests/data; later versions must open them.

For each form, a real node pulls from a real server, purges its first file, and is stopped. Its
closed binlog files must equal the server's. tests/data/README.md describes the forms.

`site` is the folder of `kingbus setup prepare`, with what `install` puts on the machines.
`relay-site` is the same with `--until relay`.
"""

import argparse
import contextlib
import io
import json
import re
import secrets
import sys
import tarfile
import tempfile
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import httpx

from kingbus.base.inputs.logins import SOURCE_PASSWORD_BYTES_MAX
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.files import LocalFileSystem, open_descriptor
from kingbus.cluster.storage.layout import (
    ARCHIVE_RECORD_FILE,
    CONFIG_TIME_FILE,
    PROVEN_TIME_FILE,
    REPLICA_POSITIONS_FILE,
)
from kingbus.cluster.storage.segment import SegmentHeader, read_segment_header
from kingbus.mysql.binlog.gtid import GtidSet
from scripts.generators.released import clean_commit, git
from scripts.runner import environment
from tests.drills.guard.earlier_sites import export
from tests.support import processes, servers, workload
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import MARIADB, MYSQL_80, Installation
from tests.support.mariadb import MariaDBServer
from tests.support.raw_reader import RawReader
from tests.support.rds import REGION
from tests.support.scenes.failover import address, promote
from tests.support.servers import MySQLServer
from tests.support.stored import (
    STORED,
    Stored,
    absent_connectors,
    file_history,
    instance_records,
    read_from,
    user_names,
)
from tests.support.stored_logins import build_offline_environment, hash_password, start_endpoint
from tests.support.stored_sites import SITES, record_stages
from tests.support.waiting import wait_for
from tests.support.world import World

LOGINS = {"kb": "kb", "app": "app-secret"}
EAGER_COPY = """
import runpy, sys
from kingbus.daemon.copy.recipient import Recipient

Recipient.__init__.__kwdefaults__["entries_min"] = 100
del sys.argv[: sys.argv.index("kingbus")]
runpy.run_module("kingbus", run_name="__main__")
"""
"""Runs a node that copies even a short log, which keeps the directory small."""


class Site:
    """The servers and the node of one form."""

    def __init__(self, world: World, ports: range, installation: Installation, *, mode: str) -> None:
        flavor = "mariadb" if installation.name == MARIADB else "mysql"
        self.world = world
        self.installation = installation
        self.mode = mode
        self.ports = iter(ports)
        self.facts: dict[str, Any] = {"flavor": flavor, "mode": mode, "login": LOGINS, "channels": []}
        self.has_listener_user = True
        self.has_source_in_file = False
        self.long_passwords: dict[str, str] = {}
        self.records: set[str] = set()
        """The keys of `Stored.read_records` that the form must have."""
        self.source = self.new_server(1)
        self.node = self.new_node("kb0")
        self.node.configure(initial_cluster=f"kb0={self.node.peer_url}")

    def new_server(self, server_id: int) -> MySQLServer:
        is_mariadb = self.facts["flavor"] == "mariadb"
        server = (MariaDBServer if is_mariadb else MySQLServer)(
            self.installation,
            self.world.directory / f"db{server_id}",
            server_id=server_id,
            gtid=self.mode == "gtid",
            is_lean=True,
        )
        server.port = next(self.ports)
        server.set_extra([f"log_bin={server.binlog_dir}/db{server_id}-bin"])
        self.world.started.append(server)
        return server.start()

    def new_node(self, name: str) -> KingbusNode:
        directory = self.world.directory / name
        node = KingbusNode(name, directory, environment=build_offline_environment(directory))
        node.configure(reserve_data_size="64MB", segment_size="1MB", batch_interval=0)
        self.world.started.append(node)
        node.peer_url = f"http://{node.host}:{next(self.ports)}"
        node.listen_port = next(self.ports)
        return node

    def new_key(self, name: str) -> str:
        path = self.node.directory / name
        ClusterKeyring.generate_random_key().store(path)
        return str(path)

    def new_password_file(self, name: str, password: str, *, is_stored: bool = False) -> str:
        file = (self.node.directory if is_stored else self.world.directory) / f"{name}.password"
        file.touch(mode=0o600)
        file.write_text(password)
        return str(file)

    def run(self, command: str) -> None:
        variables = {
            "KINGBUS_ADMIN": self.node.admin_url,
            "KINGBUS_SOURCE_PASSWORD": servers.REPLICATION_PASSWORD,
            "KINGBUS_QUERIES_PASSWORD": servers.ADMIN_PASSWORD,
            "KINGBUS_TARGET_PASSWORD": servers.ADMIN_PASSWORD,
        }
        done = run_kingbus(*command.split(), environment=variables, seconds=200)
        assert done.returncode == 0, f"kingbus {command}: {done.stdout}{done.stderr}"

    def listen(self) -> None:
        wait_for(self.node.is_leader, what="leadership", tolerate=(AssertionError,))
        if self.has_listener_user:
            self.node.start_listener(user="kb", password=LOGINS["kb"])
        else:
            self.run(f"server start --addr {self.node.listen_address}")

    def fill(self) -> None:
        """Start the node, and let it pull four files. The second is longer than a segment."""
        self.node.start()
        self.listen()
        password = self.new_password_file("app", LOGINS["app"])
        self.run(f"user create app --role replication --password-file {password}")
        if not self.has_source_in_file:
            self.run(f"source set --addr {address(self.source)} --user {servers.REPLICATION_USER} --mode {self.mode}")
            self.run("source start")
        workload.make_tables(self.source)
        self.write_three_files()

    def write_three_files(self) -> None:
        """Write three binlog files at the source. The first is longer than a log segment."""
        for row_bytes in (1_500_000, 1000, 1000):
            self.source.execute("FLUSH BINARY LOGS")
            workload.giant_row(self.source, size=row_bytes)
            workload.small_transactions(self.source, 30)
            self.wait_stored()

    def wait_stored(self) -> None:
        """Wait until the node has all that the source has."""
        if self.mode == "gtid":
            executed = GtidSet.parse(self.source.gtid_executed())
            wait_for(
                lambda: GtidSet.parse(self.node.status()["executed_gtid_set"]).contains(executed),
                what=f"the node to have {executed}",
                explain=self.node.receiver_status,
            )
            return
        name, position = self.source.binlog_position()

        def is_at_end() -> bool:
            status = self.node.listener_status()  # The name may have the prefix of an epoch.
            return status["last_binlog_file"].endswith(name) and status["last_file_position"] == position

        wait_for(is_at_end, what=f"the node at {name}:{position}", explain=self.node.receiver_status)

    def wait_archived(self) -> None:
        """Wait until the archive has the closed files, and the open one up to its end."""
        self.wait_stored()
        name, end = self.source.binlog_position()

        def is_archived() -> bool:
            archive = self.node.get("/archive")
            if self.mode == "gtid":
                return bool(archive["recoverable_gtid_set"] == self.node.status()["executed_gtid_set"])
            # A piece is named after its stored bytes, so the relay must have skipped nothing in the open file.
            return not archive["files_behind"] and any(self.node.directory.glob(f"archive/open/*{name}-*-{end:012}-*"))

        wait_for(is_archived, what="the open file in the archive", explain=lambda: self.node.get("/archive"))

    def segments(self) -> list[SegmentHeader]:
        files, headers = LocalFileSystem(), []
        for path in sorted(self.node.data_dir.glob("log/*-*.segment")):
            with open_descriptor(files, path) as fd:
                headers.append(read_segment_header(files, fd, path))
        return headers

    def file_names(self) -> list[str]:
        return [file["name"] for file in self.node.get("/binlog/files")]

    def stop(self) -> None:
        """Purge the first file, note what the node holds, and stop it."""
        self.wait_stored()
        self.run("source stop")
        first_index = self.node.status()["first_index"]
        self.run(f"binlog purge --to {self.file_names()[1]}")
        wait_for(lambda: self.node.status()["first_index"] > first_index, what="the cut of the log")
        wait_for((self.node.data_dir / PROVEN_TIME_FILE).exists, what="the saved time")
        status = self.node.status()
        self.facts |= {
            "executed": status["executed_gtid_set"],
            "purged": status["purged_gtid_set"],
            "given_up": self.node.receiver_status()["given_up_gtid_set"],
            "files": self.file_names(),
            "history": file_history(self.node),
            "instances": instance_records(self.node),
        }
        assert self.node.stop() == 0

    def save(self, archive: Path) -> None:
        """Write the archive and its facts, and compare what it holds with the source's files."""
        directory, config = self.node.directory, self.node.config_file
        config.write_text(config.read_text().replace(str(directory), "DIR"))
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(directory, ".", filter=without_owner_and_logs)
        facts = archive.with_name(archive.name.replace(".tar.xz", ".json"))
        facts.write_text(json.dumps(self.facts))
        stored = Stored.unpack(archive, self.world.directory / "unpacked")
        stored.expect_hidden_state()
        self.facts["records"] = stored.read_records()
        assert self.records <= self.facts["records"].keys(), (self.records, self.facts["records"])
        self.facts["sha256"] = dict(sorted(stored.exported("exported").items()))
        # Not the open file, which may grow; nor a promoted server's, which is sent only in part.
        for original in sorted(self.world.directory.glob("db1/binlog/*.0*"))[1:-1]:
            servers.assert_same_binlog(original, stored.directory / "exported" / original.name)
        facts.write_text(json.dumps(self.facts, indent=1) + "\n")


def without_owner_and_logs(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if Path(member.name).name.startswith(("kingbus.log", "LOG", "ballast")):
        return None
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def seal(site: Site) -> None:
    site.node.configure(
        at_rest={"compress": "zstd", "encrypt": "cluster-key"}, cluster_key_file=site.new_key("cluster-key")
    )


def create_first_admin(site: Site) -> None:
    """Let `auth.first-admin` create an account, so that the listener needs no user of its own."""
    node, name, password = site.node, "ana", "ana-first-secret"
    file = site.new_password_file(name, password)
    node.configure(auth={"accounts": True, "first-admin": name, "first-admin-password-file": file})
    node.start()
    with httpx.Client(base_url=node.admin_url, auth=(name, password), trust_env=False, timeout=30) as api:
        wait_for(lambda: api.get("/users").status_code == 200, what="the first administrator", every=0.5)
    assert node.stop() == 0
    node.configure(auth=None)  # The tests use the admin API without a login.
    site.has_listener_user = False
    site.facts |= {"login": {name: password, "app": LOGINS["app"]}, "hidden": {"had_first_admin": True}}


def add_channel(site: Site) -> None:
    site.run("channel add orders")
    site.facts["channels"] = ["orders"]


def add_archive(site: Site, **settings: object) -> None:
    directory = site.node.directory / "archive"
    directory.mkdir()
    place = {"to": str(directory), "compression": "zstd", "open-every": "1s"}
    site.node.configure(archive=place | settings)
    site.facts["backups"] = []


def fill_archive(site: Site, **settings: object) -> None:
    add_archive(site, **settings)
    site.fill()
    executed = site.source.gtid_executed()
    site.run(f"backup note nightly --gtids {executed}")
    site.facts["backups"] = ["nightly"]
    site.wait_archived()


def fill_encrypted_archive(site: Site) -> None:
    fill_archive(site, encrypt={"key-file": site.new_key("archive-key")})


def remember_archive(site: Site) -> None:
    wait_for((site.node.data_dir / ARCHIVE_RECORD_FILE).exists, what="the record of the archive", seconds=200)
    site.records.add("archive_keeps")


def rotate_keys(site: Site) -> None:
    site.run("key rotate")
    site.run("ca rotate")


def add_connector(site: Site) -> None:
    options = f"--tables shop.orders --queries-as {servers.ADMIN_USER}"
    site.run(f"user create cdc --role replication {options}")


def pack(site: Site) -> None:
    """Store small entries until the active segment is closed, and wait until that is packed."""
    active = len(site.segments()) - 1
    while len(site.segments()) == active + 1:
        site.source.execute("INSERT INTO shop.documents (body) VALUES (REPEAT('packed', 300))")
        wait_for(
            lambda: site.node.status()["executed_gtid_set"] == site.source.gtid_executed(),
            what="the transaction in an entry of its own",
            every=0.002,
        )
    wait_for(lambda: site.segments()[active].packed, what="a packed segment")


def age(site: Site) -> None:
    """Let the node pull and purge so many binlog files that it stores their names as ranges."""
    for _ in range(1100):
        site.source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(site.source, 1)
    site.wait_stored()
    wait_for(lambda: "numeric ranges" in site.node.log.read_text(), what="names as ranges")
    oldest_kept = site.file_names()[-1]
    site.source.execute("PURGE BINARY LOGS TO %s", oldest_kept)
    site.run(f"binlog purge --to {oldest_kept}")
    site.write_three_files()


def record_instances(site: Site) -> None:
    """Leave a promoted source, a former one, a replica not to be promoted, and maintenance.

    The replica also gets a priority and a suspect mark, and one more address is approved for the guards.
    The new source differs in a setting, and a guard has reported a hook and a failure.
    """
    promoted, other = site.new_server(2), site.new_server(3)
    for server, option in ((promoted, ""), (other, "--no-promote")):
        server.change_source(host=site.source.host, port=site.source.port)
        server.start_replica()
        server.wait_for_gtids(site.source.gtid_executed())
        site.run(f"instance add {address(server)} --as {servers.ADMIN_USER} {option}")
    site.source.execute("SET GLOBAL sql_mode = 'NO_ENGINE_SUBSTITUTION'")
    site.run(f"source failover --to {address(promoted)} --as {servers.ADMIN_USER}")
    site.source = promoted
    workload.small_transactions(promoted, 10)
    site.run(f"instance set {address(other)} --priority 7")
    site.run(f"instance set {other.host}:{next(site.ports)} --approve")
    restart_unexamined(site, other)
    site.run("source maintenance on")
    failure = {"task": "move", "address": address(other), "role": "replica", "reason": "no answer", "hint": "start it"}
    site.node.ask("PUT", "/binlog/syncer/guard/failures", failure)
    site.node.ask("PUT", "/binlog/syncer/guard/hook", {"name": "db2/1", "has_hook": True})
    site.records |= {"review", "leftovers", "failures", "hook_guards"}


def restart_unexamined(site: Site, replica: MySQLServer) -> None:
    """Restart a replica twice without durable flushing, which the relay's account may not examine.

    It also ignores errors from then on, which makes it suspect.
    """
    for setting in ("sync_binlog = 0", "replica_exec_mode = IDEMPOTENT"):
        replica.execute(f"SET PERSIST {setting}")
    for _ in range(2):
        replica.restart()
        site.node.get("/instances")  # The leader logs in at each replica before it answers.
    [entry] = (each for each in instance_records(site.node) if each["address"] == address(replica))
    assert entry["suspect"], entry
    site.facts["hidden"] = {"unexamined_restarts": {entry["identity"]: 2}}


def replace_by_copy(site: Site) -> None:
    """Let a second member copy the node's files and take its place."""
    donor, site.node = site.node, site.new_node("kb1")
    site.node.use(processes.Program(prefix=(sys.executable, "-c", EAGER_COPY)))
    site.node.start(via=donor.admin_url)
    wait_for(lambda: not any(member["isLearner"] for member in donor.get("/members")), what="the new member's vote")
    site.run(f"member remove {donor.name}")
    site.listen()
    workload.small_transactions(site.source, 10)
    assert any(header.packed and header.chain_start is not None for header in site.segments())


def start_standby(site: Site) -> MySQLServer:
    """Start a direct replica of the source, and wait until it has all rows."""
    standby, source = site.new_server(2), site.source
    place: dict[str, Any] = {"auto_position": False, "file": source.binlog_files()[0]}
    standby.change_source(host=source.host, port=source.port, **({} if site.mode == "gtid" else place))
    standby.start_replica()
    wait_for(lambda: standby.checksums() == source.checksums(), what="the rows", explain=standby.replica_errors)
    return standby


def switch_and_accept_gap(site: Site) -> None:
    """Go on without GTIDs at a new server, which later purges a file too early. Note what readers get."""
    before_switch = site.source.binlog_position()
    workload.small_transactions(site.source, 3)
    site.wait_stored()
    new = start_standby(site)
    promote(new)
    site.run(f"source failover --to {address(new)}")
    site.source = new
    workload.small_transactions(new, 5)
    new.execute("FLUSH BINARY LOGS")
    workload.small_transactions(new, 7)
    site.wait_stored()

    site.run("source stop")
    workload.small_transactions(new, 11)
    lost_until = new.binlog_position()[1]
    new.execute("FLUSH BINARY LOGS")
    new.purge_closed_files()
    workload.small_transactions(new, 13)
    site.run("source start")
    wait_for(lambda: site.node.receiver_status()["status"] == "error", what="the receiver to stop at the gap")
    site.run(f"source accept-gap {new.binlog_files()[0]}:4")
    new.execute("FLUSH BINARY LOGS")
    workload.small_transactions(new, 17)
    site.wait_stored()

    across = read_from(site.node, *before_switch, password=LOGINS["kb"])
    in_gap = read_from(site.node, across["until"][0], lost_until, password=LOGINS["kb"])
    after_gap = read_from(site.node, *across["goes_on_at"], password=LOGINS["kb"])
    site.facts["reads"] = reads = [across, in_gap, after_gap]
    got = [(each["transactions"], each["end"]) for each in reads]
    assert got == [(3 + 5 + 7, "1236"), (0, "1236"), (13 + 17, "eof")], reads
    assert in_gap["goes_on_at"] == across["goes_on_at"], reads
    skipped = [each for file in file_history(site.node).values() for each in file["gaps"]]
    assert skipped and [each["jumps"] for each in reads] == [skipped, [], []], (skipped, reads)


def waive_own_transaction(site: Site) -> None:
    """Go on at a new server that has written a transaction as a replica, and has purged it.

    That server lacks the source's last transaction, which changes no data.
    """
    new = start_standby(site)
    new.execute("CREATE DATABASE provider")
    new.execute("FLUSH BINARY LOGS")
    new.purge_closed_files()
    workload.small_transactions(site.source, 3)
    new.wait_for_gtids(site.source.gtid_executed())
    promote(new)
    site.source.execute("ANALYZE TABLE shop.orders")
    site.wait_stored()
    own = f"{new.server_uuid()}:1"
    site.run(f"source failover --to {address(new)} --accept-errant {own}")
    site.source = new
    workload.small_transactions(new, 5)
    site.facts["hidden"] = {"waived": own}
    site.records |= {"waiver_time", "harmless"}


def leave_out_copy(site: Site) -> None:
    """Go on at a server that a copy tool has filled with transactions of its own."""
    site.wait_stored()
    new = site.new_server(3)
    workload.make_tables(new)
    own = new.gtid_executed()
    failover = f"source failover --to {address(new)} --leave-out {own}"
    refusal = site.node.command(*failover.split()).stderr
    advice = re.search(r"source give-up [\w:,-]+", refusal)
    assert advice, refusal
    site.run(f"{advice[0]} --yes")
    site.run(failover)
    site.source = new
    workload.small_transactions(new, 5)
    new.execute("FLUSH BINARY LOGS")  # The archive describes the copy with each closed file.
    workload.small_transactions(new, 5)
    site.facts["hidden"]["waived"] = str(GtidSet.parse(f"{site.facts['hidden']['waived']},{own}"))
    site.records.add("copies")


def ask_for_gtids(site: Site) -> None:
    for command in ("stop", "set --mode gtid", "start"):
        site.run(f"source {command}")


def await_gtids(site: Site) -> None:
    """Ask for GTIDs while the source has none."""
    ask_for_gtids(site)
    site.records.add("awaits_gtids")


def fill_and_change_to_gtids(site: Site) -> None:
    """Begin by position, although the source has GTIDs."""
    site.mode = "position"
    site.fill()
    ask_for_gtids(site)
    site.mode = "gtid"
    workload.small_transactions(site.source, 3)
    wait_for(lambda: not site.node.receiver_status()["by_position"], what="the change to GTIDs")
    site.records.add("by_position")


def refuse_reader_ahead(site: Site) -> None:
    """Let a reader come with transactions that the source has not written."""
    login: dict[str, Any] = {"port": site.node.listen_port, "user": "app", "password": LOGINS["app"]}
    with RawReader(**login, gtid_set=f"{site.source.server_uuid()}:1-9999") as reader:
        assert str(reader.join().end).startswith("1236"), reader.seen
    site.records.add("ahead")


def describe_logins_in_files(site: Site) -> None:
    """Let the node's files describe a source that takes tokens, and users. Invent the source's long passwords."""
    for name in ("reporter", "typist", "agent"):
        site.long_passwords[name] = secrets.token_hex(SOURCE_PASSWORD_BYTES_MAX // 2)
    site.facts["hashes"] = hashes = {name: hash_password(each) for name, each in site.long_passwords.items()}
    site.facts["login"] = logins = LOGINS | {"cdc": "cdc-secret", "reports": secrets.token_hex(128)}
    rds = start_endpoint(site.world, site.source, hashes)
    queries_file = site.new_password_file("reporter", site.long_passwords["reporter"], is_stored=True)
    users: dict[str, dict[str, object]] = {
        "cdc": {"tables": ["shop.orders"], "queries-as": "snapshots", "queries-login": "aws-iam"},
        "reports": {"queries-as": "reporter", "queries-password-file": queries_file},
        "overruled": {},
        "dropped": {},
    }
    for name, keys in users.items():
        file = site.new_password_file(name, logins.get(name, "from-the-file"), is_stored=True)
        keys |= {"name": name, "role": "replication", "password-file": file}
    site.node.configure(
        apply_changes=True,
        cluster_key_file=site.new_key("cluster-key"),
        source={"addr": rds.address, "user": "relay", "login": "aws-iam", "aws-region": REGION},
        users=list(users.values()),
    )
    site.has_source_in_file = True
    site.records |= {"file_notes", "users_of_files"}


def add_logins_by_commands(site: Site) -> None:
    """Overrule two users of the files, and store long passwords that no file has."""
    node, passwords = site.node, site.long_passwords
    wait_for(lambda: {"cdc", "reports", "overruled", "dropped"} <= user_names(node), what="the users of the files")
    site.facts["login"] |= dict.fromkeys(("overruled", "typed"), "by-command")
    own = f"--password-file {site.new_password_file('own', 'by-command')}"
    site.run(f"user set overruled {own}")
    site.run("user drop dropped")
    typist, agent = (site.new_password_file(name, passwords[name]) for name in ("typist", "agent"))
    site.run(f"user create typed --role replication {own} --queries-as typist --queries-password-file {typist}")
    add_channel(site)
    site.run(f"source set --channel orders --addr {address(site.source)} --user agent --password-file {agent}")
    wait_for((node.data_dir / CONFIG_TIME_FILE).exists, what="the time of the configuration file")


def note_provider(site: Site) -> None:
    """Store who runs the source, as `setup apply` does."""
    site.run("source stop")
    source = {"mysql_addr": site.node.receiver_status()["mysql_addr"], "hosting": "provider"}
    site.node.ask("PUT", "/binlog/syncer/config", source)
    site.records.add("hosting")


def keep_files_for_readers(site: Site) -> None:
    """Let the node remember a reader for as long as the directory is tested."""
    site.node.configure(retain={"replicas-for": "36500d"})


def let_connector_read(site: Site) -> None:
    """Let a connector with a random UUID read the open file and leave, and wait until its record is saved."""
    name, position = site.source.binlog_position()
    login: dict[str, Any] = {"port": site.node.listen_port, "user": "app", "password": LOGINS["app"]}
    with RawReader(**login, gtid_set=None, file=name, server_id=5400, replica_uuid=str(uuid.uuid4())) as reader:
        wait_for(lambda: reader.seen.position == position, what="the connector at the end of the log")
    site.facts["connectors"] = [connector] = wait_for(lambda: absent_connectors(site.node), what="the record")
    file = site.node.data_dir / REPLICA_POSITIONS_FILE
    wait_for(lambda: file.exists() and connector in file.read_text(), what="the saved record")


FORMS: dict[str, Sequence[Callable[[Site], None]]] = {
    "plain": (keep_files_for_readers, Site.fill, add_channel, let_connector_read, refuse_reader_ahead),
    "sealed": (seal, Site.fill),
    "mariadb": (Site.fill,),
    "operated": (fill_archive, rotate_keys, remember_archive),
    "encrypted": (fill_encrypted_archive, add_connector),
    "packed": (fill_and_change_to_gtids, pack),
    "packed-sealed": (seal, Site.fill, pack),
    "instances": (Site.fill, record_instances),
    "copied": (Site.fill, pack, replace_by_copy),
    "aged": (Site.fill, age),
    "first-admin": (create_first_admin, Site.fill),
    "switched": (add_archive, Site.fill, switch_and_accept_gap, await_gtids, Site.wait_archived),
    "waived": (add_archive, Site.fill, waive_own_transaction, leave_out_copy, Site.wait_archived),
    "tokens": (describe_logins_in_files, Site.fill, add_logins_by_commands, note_provider),
}
SITE_FORMS = ("site", "relay-site")


@contextlib.contextmanager
def temporary_world() -> Iterator[World]:
    with tempfile.TemporaryDirectory(prefix="kingbus-stored-") as directory:
        world = World(directory=Path(directory), started=[])
        try:
            yield world
        except AssertionError:
            world.show_logs()
            raise
        finally:
            world.end()


def choose_installation(form: str) -> Installation:
    if form == "tokens":
        return servers.release(MYSQL_80)  # Later versions have no plugin that takes a long password.
    return servers.mariadb() if form == "mariadb" else servers.modern()


def write(form: str, commit: str) -> Path:
    # Each form has its own ports, so that tests can open several at once.
    ports = processes.STORED_PORTS[::-1][list(FORMS).index(form) :: len(FORMS)]
    archive = STORED / commit[:8] / f"{form}.tar.xz"
    archive.parent.mkdir(exist_ok=True)
    with temporary_world() as world:
        site = Site(world, ports, choose_installation(form), mode="position" if form == "switched" else "gtid")
        site.facts["made_by"] = commit
        for step in FORMS[form]:
            step(site)
        site.stop()
        site.save(archive)
    return archive


def write_site(form: str, commit: str) -> Path:
    is_relay_only = form == "relay-site"
    archive = SITES / f"{commit[:8]}{'-relay' if is_relay_only else ''}.tar.xz"
    archive.parent.mkdir(exist_ok=True)
    with temporary_world() as world, contextlib.redirect_stdout(io.StringIO()):
        program = processes.THIS_TREE
        if commit != git("rev-parse", "HEAD"):
            (tree := world.directory / "released").mkdir()
            (tree / "pyproject.toml").touch()  # marks a checkout, whose conf/ has the templates
            program = processes.Program(tree=export(commit, tree))
        record_stages(world, stages := world.directory / "stages", program, is_relay_only=is_relay_only)
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(stages, ".", filter=without_owner_and_logs)
    return archive


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    forms = [*FORMS, *SITE_FORMS]
    parser.add_argument("--only", action="append", choices=forms, help="this form; repeatable")
    parser.add_argument("--commit", help="with --only site or relay-site: let this earlier commit write the files")
    given = parser.parse_args(words)
    if given.commit and not set(given.only or forms) <= set(SITE_FORMS):
        parser.error("--commit needs --only site or --only relay-site")
    commit = git("rev-parse", given.commit) if given.commit else clean_commit(parser)
    environment.fetch("modern", "mariadb", MYSQL_80)
    processes.fork_kingbus()
    for form in given.only or forms:
        archive = write_site(form, commit) if form in SITE_FORMS else write(form, commit)
        print(archive.relative_to(environment.ROOT), flush=True)
    return 0
