"""An upgrade of a relay without GTIDs, whose connectors keep their offsets; see `scripts/drill upgrade --help`."""

import functools
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from tests.drills.upgrade.releases import Installed
from tests.drills.upgrade.rolling import upgrade_member
from tests.drills.upgrade.sites import Application, address, create_application_user, lead
from tests.support import installations, processes, workload
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.processes import THIS_TREE
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

_PURGED = "purged"
"""The channel whose source has purged a file that the relay lacks."""
_ORDERS = "shop.orders"


class Connector:
    """The manual's `consumer.py`. It stores its offset after each transaction, and takes it to the next node."""

    def __init__(self, name: str, server_id: int, directory: Path, nodes: list[str], offset: tuple[str, int]) -> None:
        self.name = name
        self.log = directory / f"connector-{server_id}.log"
        self._checkpoint = directory / f"connector-{server_id}.json"
        self._checkpoint.write_text(json.dumps(offset))
        self._words = LISTENER_USER, str(server_id), str(self._checkpoint), *nodes
        self._process: processes.Process | None = None

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> Self:
        command = sys.executable, str(installations.REPOSITORY / "docs/examples/consumer.py"), *self._words
        environment = {**os.environ, "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD}
        self._process = processes.start(command, log=self.log, environment=environment)
        return self

    def stop(self) -> None:
        if self._process is not None:
            processes.kill(self._process)

    def offset(self) -> tuple[str, int]:
        file, position = json.loads(self._checkpoint.read_text())
        return file, position

    def orders(self) -> list[int]:
        """Return the id of each order that it has printed."""
        lines = [line for line in self.log.read_text().split("\n")[:-1] if line.startswith("[")]
        rows = [row for line in lines for row in json.loads(line) if row["table"] == _ORDERS]
        return [next(iter(row["values"].values())) for row in rows]

    def has_ended(self) -> bool:
        return self._process is None or self._process.poll() is not None

    def take_advised_name(self) -> str:
        """Store the name that the relay's refusal gives for an offset that came from the relay."""
        advice = re.search(r"from the relay, use the name '([^']+)'", self.log.read_text())
        assert advice, f"{self.name} has ended: {processes.tail(self.log)}"
        self._checkpoint.write_text(json.dumps((advice[1], self.offset()[1])))
        return advice[1]

    def count_lost_connections(self) -> int:
        return self.log.read_text().count("trying the next node")

    def wait_for_order(self, number: int) -> None:
        def has_it() -> bool:
            assert not self.has_ended(), f"{self.name} has ended"
            return number in self.orders()

        explain = functools.partial(processes.tail, self.log)
        wait_for(has_it, what=f"the order {number} at {self.name}", seconds=60, every=0.2, explain=explain)


class PositionUpgrade:
    """`violations` lists those after which it could go on; the others are raised."""

    def __init__(self, world: World, commit: str, say: Callable[[str], None]) -> None:
        self.violations: list[str] = []
        self._world, self._say = world, say
        installed = Installed(commit, world.directory / "installed")
        self._released = installed.version()
        say(f"{commit} is installed from git, as {self._released}, and relays a source without GTIDs")
        self._source, self._standby, self._purged = (
            world.server(installations.modern(), f"db{number}", server_id=number, gtid=False) for number in (1, 2, 3)
        )
        self._first_file = self._source.binlog_files()[0]
        source = self._source
        self._standby.change_source(host=source.host, port=source.port, auto_position=False, file=self._first_file)
        self._standby.start_replica()
        workload.make_tables(source)
        create_application_user(source)
        self._cluster: KingbusCluster = world.cluster(program=installed.program, election_timeout="3s")
        self._cluster.start_receiver(source, mode="position")
        self._cluster.start_listeners()
        self._channel = NamedChannel(self._cluster, _PURGED)
        self._application = Application(source)

    def run(self) -> None:
        first, second, third = self._cluster
        self._make_gap()
        running, early, late = (
            self._start_connector(name, server_id)
            for server_id, name in enumerate(("the running connector", "the early sleeper", "the late sleeper"), 71)
        )
        with self._application:
            self._write_in_new_file(running)
            self._stop_at_end(early, late)
            for node, leader in ((first, third), (second, second)):
                self._upgrade(node, running)
                lead(self._cluster, leader)
                self._write_in_new_file(running)
            self._accept_gap()
            self._upgrade(third, running)
            self._compare("after the upgrade", running, early.start())
            self._change_source()
            self._write_in_new_file(running)
            self._compare("after the change of source", running, early, self._wake_after_change(late))
        self._cluster.wait_equal()
        scrubbed = self._kingbus("cluster", "scrub")
        assert scrubbed.returncode == 0, scrubbed

    def _violated(self, text: str) -> None:
        self.violations.append(text)
        self._say(f"VIOLATION: {text}")

    def _kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command of this tree, at the member that is upgraded first."""
        return self._cluster.nodes[0].command(*words, seconds=180)

    # The connectors.

    def _start_connector(self, name: str, server_id: int) -> Connector:
        nodes = [node.listen_address for node in self._cluster]
        _wait_relayed(self._cluster, self._source)
        connector = Connector(name, server_id, self._world.directory, nodes, (self._first_file, 4))
        self._world.started.append(connector)
        return connector.start()

    def _write_in_new_file(self, connector: Connector) -> None:
        self._application.server.execute("FLUSH BINARY LOGS")
        self._application.wait_for_more()
        connector.wait_for_order(_read_orders(self._application.server)[-1])

    def _stop_at_end(self, *connectors: Connector) -> None:
        """Stop them while nothing is written, so that none has printed a row beyond its offset."""
        with self._application.pause:
            end = self._source.binlog_position()
            wait_for(lambda: {each.offset() for each in connectors} == {end}, what=f"the offset {end}", seconds=60)
            for each in connectors:
                each.stop()
        self._say(f"{len(connectors)} connectors stop at {end[0]}:{end[1]}, and one keeps running")

    def _wake_after_change(self, connector: Connector) -> Connector:
        """Start a connector that only the release has served, and follow the advice if its offset fits both servers."""
        stored = connector.offset()
        connector.start()
        wait_for(lambda: connector.has_ended() or connector.offset() != stored, what="an answer", seconds=60)
        if connector.has_ended():
            events = self._standby.execute("SHOW BINLOG EVENTS IN %s", stored[0])
            if not any(each[1] == stored[1] for each in events):
                self._violated(f"{connector.name} is refused, although the new source has no event at {stored}")
            self._say(f"{connector.name} is told to use the name {connector.take_advised_name()}")
            connector.start()
        return connector

    def _compare(self, when: str, *connectors: Connector) -> None:
        self._application.wait_for_more()
        with self._application.pause:
            confirmed, written = set(self._application.confirmed), _read_orders(self._application.server)
            assert confirmed <= set(written), f"LOST: {sorted(confirmed - set(written))}"
            for each in connectors:
                each.wait_for_order(written[-1])
                if (got := each.orders()) == written:
                    self._say(f"{when}, {each.name} has the source's {len(written)} rows, once and in order")
                else:
                    self._violated(f"{when}, {each.name} has {got} instead of {written}")

    def _upgrade(self, node: KingbusNode, connector: Connector) -> None:
        """The connector tries the nodes in the order of their upgrade, so each upgrade takes its node away."""
        before = connector.count_lost_connections()
        version = upgrade_member(self._cluster, node, THIS_TREE, run=self._kingbus, released=self._released)
        self._application.wait_for_more()
        connector.wait_for_order(_read_orders(self._source)[-1])
        assert connector.count_lost_connections() > before, f"{connector.name} did not read from {node.name}"
        self._say(f"{node.name} runs {version}, and {connector.name} has gone on at another node")

    # Going on at a new place.

    def _make_gap(self) -> None:
        """Let the source of a stopped channel purge a transaction that the release has not received."""
        server = self._purged
        workload.make_tables(server)
        self._channel.add()
        self._channel.start_receiver(server, mode="position")
        _wait_relayed(self._cluster, server, _PURGED)
        self._cluster.leader().ask("PUT", "/binlog/syncer/stop", {"channel": _PURGED})
        workload.small_transactions(server, 1)
        server.execute("FLUSH BINARY LOGS")
        last = server.binlog_position()[0]

        def is_purged() -> bool:  # The server keeps a file while it has not noticed the end of the dump.
            server.execute("PURGE BINARY LOGS TO %s", last)
            return server.binlog_files() == [last]

        wait_for(is_purged, what="the purge", seconds=60, every=0.5)

    def _accept_gap(self) -> None:
        for words in (("accept-gap", "{}:{}".format(*self._purged.binlog_position())), ("start",)):
            done = self._kingbus("source", *words, f"--channel={_PURGED}")
            assert done.returncode == 0, done.stdout + done.stderr
        workload.small_transactions(self._purged, 1)
        _wait_relayed(self._cluster, self._purged, _PURGED)
        self._say("  works    source accept-gap: every member has what was written after the gap")

    def _change_source(self) -> None:
        """Promote the standby with SQL, and let the relay find its place there."""
        old, new = self._source, self._standby
        with self._application.pause:
            old.execute("SET GLOBAL super_read_only = ON")
            wait_for(lambda: _read_orders(new) == _read_orders(old), what="the standby", explain=new.replica_status)
            new.stop_replica()
            new.execute("RESET REPLICA ALL")
            done = self._kingbus("source", "failover", f"--to={address(new)}", "--wait=45s")
            assert done.returncode == 0, done.stdout + done.stderr
            self._application.server = new
        self._say(f"  works    source failover: {' '.join(done.stdout.split())}")


def _read_orders(server: MySQLServer) -> list[int]:
    """Return the ids in the order of their commits, since the one writer counts upwards."""
    return [number for (number,) in server.execute(f"SELECT id FROM {_ORDERS} ORDER BY id")]


def _wait_relayed(cluster: KingbusCluster, server: MySQLServer, channel: str = "") -> None:
    """Wait until every member is at the end of a quiet server's log. After a gap, the file's name has a prefix."""
    file, position = server.binlog_position()
    path = "/binlog/files" + (f"?channel={channel}" if channel else "")

    def read_ends() -> list[list[dict[str, Any]]]:
        return [(node.request("GET", path).data or [])[-1:] for node in cluster]

    def is_there() -> bool:
        return all(last and last[0]["name"].endswith(file) and last[0]["size"] == position for last in read_ends())

    wait_for(is_there, what=f"the members to be at {file}:{position}", seconds=60, every=0.2, explain=read_ends)
