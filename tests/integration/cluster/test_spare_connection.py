"""The next leader acknowledges at a source that lets nobody in while its commits wait."""

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pymysql
import pytest
import trio

from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.relay.source.spare import SPARE_CONNECTIONS_PER_VOTER
from tests.support import workload
from tests.support.scenes.semi_sync import new_names, old_names, wait_acknowledging
from tests.support.scenes.standbys import wait_received
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

INSERT = "INSERT INTO shop.orders (item) VALUES ('x')"


def wait_for_spares(cluster):
    wait_for(
        lambda: all(
            node.metric("kingbus_receiver_spare_connections") == SPARE_CONNECTIONS_PER_VOTER for node in cluster.running
        ),
        what="spare connections at every voter",
        explain=cluster.logs,
    )


@contextlib.contextmanager
def no_connection_left(source):
    """The limit is so low that the relay's own connections free none when they end."""
    with contextlib.ExitStack() as stack:
        for _ in range(12):
            stack.enter_context(source.connect())
        source.execute("SET GLOBAL max_connections = 10")
        with pytest.raises(pymysql.err.OperationalError, match="Too many connections"):
            source.connect(user=REPLICATION_USER, password=REPLICATION_PASSWORD)
        yield
        source.execute("SET GLOBAL max_connections = 151")


@contextlib.contextmanager
def waiting(source, cluster, connection, statement):
    """The statement waits for its acknowledgement at first, and must be confirmed in the end."""
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(connection.cursor().execute, statement)
        try:
            wait_for(
                lambda: any("ACK" in str(row[6]) for row in source.execute("SHOW PROCESSLIST")),
                what="the commit to wait",
            )
            yield
            wait_for(running.done, what=statement, explain=cluster.logs)
        finally:
            if not running.done():
                source.kill9()
        running.result()


def test_spare_source_connection_reads_the_same_variables_as_a_new_connection(world, installation):
    """Also of settings that have changed since it logged in."""
    source = world.server(installation, "source", server_id=1)

    async def log_in():
        return await SourceConnection.open(
            f"{source.host}:{source.port}",
            user=REPLICATION_USER,
            password=Secret(REPLICATION_PASSWORD),
            tls=TlsOptions(mode="disabled"),
            is_trusted=True,
        )

    async def ask(connection):
        return replace(await connection.ask(replica_uuid="", heartbeat_seconds=1), clock=0)

    async def compare():
        with contextlib.closing(await log_in()) as spare, contextlib.closing(await log_in()) as new:
            before = await ask(spare)
            await spare.prepare_as_spare()
            source.execute("SET GLOBAL binlog_direct_non_transactional_updates = ON")
            assert before != await ask(spare) == await ask(new)

    trio.run(compare)


@pytest.mark.parametrize("names", [new_names, old_names], ids=["mysql", "mariadb"])
def test_commits_continue_after_a_leader_change_without_a_new_source_login(world, names):
    spelling = names()
    source = world.server(spelling.installation, "source", server_id=1, extra=spelling.source_settings)
    workload.make_tables(source)
    source.execute("CREATE USER leaver")
    source.execute("CREATE ROLE reader")
    source.execute(f"GRANT reader TO {REPLICATION_USER}")
    word = "TO" if spelling.flavor == "mysql" else "FOR"
    source.execute(f"SET DEFAULT ROLE reader {word} {REPLICATION_USER}")
    cluster = world.cluster(count=3)
    cluster.start_receiver(source, semi_sync=True, flavor=spelling.flavor)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    client = source.connect()

    # In a new file, the last transaction is compared by a dump of its own.
    source.execute("FLUSH BINARY LOGS")
    newest = source.execute("SHOW BINARY LOGS")[-1][0]
    wait_for(lambda: newest in [each["name"] for each in cluster.leader().get("/binlog/files")], what=newest)
    for obstacle, statement in ((no_connection_left(source), INSERT), (contextlib.nullcontext(), "DROP USER leaver")):
        wait_for_spares(cluster)
        leader, follower = cluster.leader(), cluster.followers()[0]
        with obstacle:
            os.kill(follower.pid, signal.SIGSTOP)  # no election before the statement waits
            leader.kill9()
            with waiting(source, cluster, client, statement):
                os.kill(follower.pid, signal.SIGCONT)
        leader.start()

    wait_for_spares(cluster)
    cluster.leader().ask("PUT", "/binlog/syncer/stop")
    wait_for(lambda: spelling.of_source(source, "clients") == "0", what="the dump to end")
    with no_connection_left(source), waiting(source, cluster, client, INSERT):
        cluster.leader().ask("PUT", "/binlog/syncer/start", {})

    client.close()
    assert spelling.of_source(source, "no_tx") == "0"
    wait_received(cluster.leader(), source)
    listing = "SHOW REPLICAS" if spelling.flavor == "mysql" else "SHOW SLAVE HOSTS"
    wait_for(lambda: source.execute(listing), what="the relay to register afterwards")
