"""Builds the servers and the relay of a situation, up to the moment before `instance add`."""

import contextlib
import subprocess
from typing import Any

from tests.drills.adopt.applications import Application
from tests.drills.adopt.databases import REPLICA_ID, Database, Pool
from tests.drills.adopt.situations import Obstacle, Situation, Trait
from tests.support import catalogue, processes, server_certificates
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, run_kingbus
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for
from tests.support.world import World

DELAY_SECONDS = 3600
SECOND_CHANNEL = "crm"
_FILTERED_TABLE = "shop.audit"
_COMMAND_SECONDS = 120

Checksums = dict[str, tuple[Any, ...]]


class Site:
    """A healthy replica, the servers that it replicates from, and a relay of one node."""

    def __init__(self, situation: Situation, world: World, pool: Pool, stack: contextlib.ExitStack) -> None:
        """Start everything. The applications keep writing until `stack` is closed."""
        self.situation = situation
        self.channel = "main" if self.has(Trait.NAMED_CHANNEL) else ""
        """The name of the replica's channel that brings the source's transactions."""
        self.applications: list[Application] = []
        self._world, self._pool, self._stack = world, pool, stack

        self.source = self.upstream = self._take("source")
        self.shop = self._install(self.source, "shop")
        self.source.run("CREATE TABLE shop.doomed (id INT PRIMARY KEY)")
        self.other: Database | None = None
        if self.has(Trait.TWO_SOURCES) or self.has(Trait.TWIN):
            self.other = self._take("other")
            self._install(self.other, "crm")
        if self.has(Trait.INTERMEDIATE):
            self.upstream = self._start_intermediate()
        self.replica = self._start_replica()
        self.delayed_checksums = self._delay() if self.has(Trait.DELAYED) else None
        """The tables of `shop` as they have to stay while the delay lasts."""
        self.source.run("DROP TABLE shop.doomed")

        self.node = world.cluster(count=1, **self._relay_settings()).leader()
        self.relay_channels: list[str] = []
        self.listener_port = self._relay(self.source, situation.relay_channel)
        self.twin = self._add_twin() if self.has(Trait.TWIN) else None
        self._options = self._choose_options()
        for application in self.applications:
            application.start()

    def has(self, trait: Trait) -> bool:
        return trait in self.situation.traits

    def add(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Run `kingbus instance add` for the replica."""
        return self._add(self.replica, self.situation.relay_channel, *self._options, *options)

    def reference(self) -> Checksums:
        """Return the checksums that the replica must reach: those of its original sources."""
        checksums = self.upstream.server.checksums()
        if self.has(Trait.INTERMEDIATE):  # The intermediate primary may still be catching up.
            checksums |= self.source.server.checksums()
        if self.has(Trait.FILTERED) or self.situation.obstacle is Obstacle.FILTERING_INTERMEDIATE:
            del checksums[_FILTERED_TABLE]
        if self.other and self.has(Trait.TWO_SOURCES):
            checksums |= self.other.server.checksums()
        return checksums

    def _take(self, role: str) -> Database:
        return self._pool.take(self.situation.installation, role, self.situation.configuration)

    def _install(self, database: Database, schema: str) -> Application:
        application = Application(database, schema)
        self._stack.callback(application.stop)
        self.applications.append(application)
        return application

    def _start_intermediate(self) -> Database:
        intermediate = self._take("intermediate")
        intermediate.attach("", self.source.server.port, self.situation.configuration)
        if self.situation.obstacle is Obstacle.FILTERING_INTERMEDIATE:
            intermediate.ignore_table("", _FILTERED_TABLE)
        intermediate.start("")
        intermediate.server.wait_for_gtids(self.source.server.gtid_executed())
        if self.situation.obstacle is Obstacle.WRITING_INTERMEDIATE:
            if intermediate.is_mariadb:  # A second writer needs a domain of its own.
                intermediate.set_globals({"gtid_domain_id": "2"})
                intermediate.run("SET SESSION gtid_domain_id = 2")
            self._install(intermediate, "reports")
        return intermediate

    def _start_replica(self) -> Database:
        configuration = self.situation.configuration
        server = self._world.server(
            self.situation.installation, "replica", server_id=REPLICA_ID, configuration=configuration
        )
        replica, port = Database(server), self.upstream.server.port
        if self.has(Trait.PROXY):
            port = self._world.proxy(self.upstream.server).port
        replica.attach(self.channel, port, configuration, by_position=self.has(Trait.BY_POSITION))
        if self.has(Trait.FILTERED):
            server.set_extra([replica.ignore_table(self.channel, _FILTERED_TABLE)])
        replica.start(self.channel)
        if self.other and self.has(Trait.TWO_SOURCES):
            replica.attach(SECOND_CHANNEL, self.other.server.port, configuration)
            replica.start(SECOND_CHANNEL)
        wait_for(
            lambda: server.checksums() == self.reference(),
            what="the replica to catch up before the command",
            explain=replica.channels,
        )
        if self.has(Trait.STRAY_WRITE):
            self._write_stray(replica)
        return replica

    def _write_stray(self, replica: Database) -> None:
        """Give the replica a GTID of its own, as a careless administrator does."""
        if replica.is_mariadb:
            # In the source's domain, the GTID would stop a replica that has gtid_strict_mode.
            if replica.server.value("SELECT @@gtid_strict_mode"):
                replica.run("SET SESSION gtid_domain_id = 9")
            replica.run("FLUSH PRIVILEGES")
        else:
            before = replica.server.value("SELECT @@super_read_only")
            replica.run("SET GLOBAL super_read_only = 0", "FLUSH PRIVILEGES")
            replica.run(f"SET GLOBAL super_read_only = {before}")

    def _delay(self) -> Checksums:
        self.replica.set_delay(self.channel, DELAY_SECONDS)
        self.shop.write(5)
        return shop_checksums(self.replica)

    def _relay_settings(self) -> dict[str, Any]:
        situation = self.situation
        tls = {"mode": "required" if situation.configuration.requires_tls else "preferred"}
        is_foreign = situation.relay_ca or situation.obstacle is Obstacle.UNKNOWN_CERTIFICATE
        if is_foreign or situation.configuration.verifies_tls:
            authority = "relay" if is_foreign else "company"
            files = server_certificates.write(self._world.directory, authority)
            tls |= {"cert": str(files.cert), "key": str(files.key)}
        return {"segment_size": "16MB", "tls": {"server": tls}}

    def _relay(self, source: Database, channel: str) -> int:
        """Let a channel of the relay pull from a source, and return the port of its listener."""
        self.relay_channels.append(channel)
        if channel:
            self.node.ask("POST", "/channels", {"name": channel})
        receiver = {
            "channel": channel,
            "mysql_addr": source.address,
            "mysql_user": REPLICATION_USER,
            "mysql_password": REPLICATION_PASSWORD,
        }
        if source is self.source and self.situation.obstacle is Obstacle.YOUNG_RELAY:
            source.run("FLUSH LOCAL BINARY LOGS")
            receiver["start_from"] = "now"
        self.node.ask("PUT", "/binlog/syncer/start", receiver)
        port = processes.free_port()
        listener = {"addr": f"127.0.0.1:{port}", "user": LISTENER_USER + channel}
        listener |= {"channel": channel, "password": LISTENER_PASSWORD}
        self.node.ask("PUT", "/binlog/server/start", listener)
        gtids, path = source.server.gtid_executed(), f"/binlog/server/status?channel={channel}"
        wait_for(
            lambda: gtids in self.node.get(path)["executed_gtid_set"],
            what=f"the relay to have {gtids}",
            explain=lambda: self.node.get(f"/binlog/syncer/status?channel={channel}"),
        )
        return port

    def _add_twin(self) -> Database:
        """Move another shard's replica, which has the same server_id, under the relay first."""
        assert self.other is not None
        channel = "" if self.situation.relay_channel else "customers"
        self._relay(self.other, channel)
        twin = self._take("twin")
        twin.attach("", self.other.server.port, self.situation.configuration)
        twin.start("")
        twin.server.wait_for_gtids(self.other.server.gtid_executed())
        options = []
        if self.situation.relay_ca or self.situation.obstacle is Obstacle.UNKNOWN_CERTIFICATE:
            options = ["--relay-ca", self._authority("relay")]
        added = self._add(twin, channel, *options)
        assert added.returncode == 0, f"the twin was refused: {added.stderr}"
        return twin

    def _choose_options(self) -> list[str]:
        options = ["--no-promote"] if self.situation.no_promote else []
        if self.situation.relay_ca:
            options += ["--relay-ca", self._authority("relay")]
        match self.situation.obstacle:
            case Obstacle.CLOSED_LISTENER:
                options += ["--listener", f"127.0.0.1:{catalogue.closed_port()}"]
            case Obstacle.FOREIGN_LISTENER:
                options += ["--listener", (self.other or self.source).address]
            case Obstacle.WRONG_CA:
                options += ["--relay-ca", self._authority("stranger")]
        return options

    def _authority(self, name: str) -> str:
        return str(server_certificates.write(self._world.directory, name).ca)

    def _add(self, database: Database, channel: str, *options: str) -> subprocess.CompletedProcess[str]:
        words = ["instance", "add", database.address, "--as", ADMIN_USER, *options]
        words += ["--channel", channel] if channel else []
        variables = {"KINGBUS_ADMIN": self.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        done = run_kingbus(*words, environment=variables, seconds=_COMMAND_SECONDS)
        with (self._world.directory / "drill.log").open("a") as log:
            log.write(f"$ kingbus {' '.join(words)}\n{done.stdout}{done.stderr}")
            log.write(f"exit status {done.returncode}\n\n")
        return done


def shop_checksums(database: Database) -> Checksums:
    """Return the checksums of the tables that come from the relay's source."""
    checksums = database.server.checksums()
    return {table: each for table, each in checksums.items() if table.startswith("shop.")}
