"""A source, a relay of one node, and a replica that `kingbus instance verify` compares."""

import json
import subprocess
from collections.abc import Sequence
from typing import Any

from kingbus.cli.common.outcomes import ExitCode
from tests.support import servers
from tests.support.cluster import run_kingbus
from tests.support.installations import MYSQL_9
from tests.support.scenes.adoption import Scene
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.world import World


class Comparison(Scene):
    """The source has the database `shop`. With `newer`, the replicas are of that release."""

    def __init__(self, world: World, name: str, *, newer: str = "", extra: Sequence[str] = ()) -> None:
        super().__init__(world, name, extra=extra)
        self.source.execute("CREATE DATABASE shop")
        if newer:
            self.installation = servers.modern() if newer == MYSQL_9 else servers.release(newer)
        self.replica = self.replica_of(self.source, "default_time_zone=+05:30")
        self.start_relay()

    def write(self, *statements: str) -> None:
        """Run statements at the source, and wait until the replica has applied them."""
        for statement in statements:
            self.source.execute(statement)
        self.replica.wait_for_gtids(self.source.gtid_executed())

    def tamper(self, *statements: str, at: MySQLServer | None = None) -> None:
        """Change the replica without leaving a GTID."""
        with (at or self.replica).connect() as connection, connection.cursor() as cursor:
            for statement in ("SET sql_log_bin = 0, sql_mode = ''", *statements):
                cursor.execute(statement)

    def command(
        self, *words: str, server: MySQLServer | None = None, user: str = ADMIN_USER
    ) -> subprocess.CompletedProcess[str]:
        environment = {"KINGBUS_ADMIN": self.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        command = ("instance", "verify", address(server or self.replica), "--as", user)
        return run_kingbus(*command, *words, environment=environment, seconds=120)

    def unequal(self, *words: str) -> dict[str, dict[str, Any]]:
        """Run the command, and return the results of the tables of `shop` that are not equal."""
        done = self.command("--json", *words)
        assert done.stdout, done
        report = json.loads(done.stdout)
        assert not report["error"], report
        found = {each["table"].removeprefix("shop."): each for each in report["tables"] if each["verdict"] != "equal"}
        code = ExitCode.FAILED if found else ExitCode.NOT_EXACT if report["objects"] else ExitCode.EXACT
        assert (done.returncode, report["equal"]) == (code, not found), done
        return found


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"
