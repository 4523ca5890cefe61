"""A replica and Debezium keep the primary's rows while the cluster starts, grows and restarts."""

import contextlib

import pytest

from tests.drills.clients import accounts, toolchains
from tests.drills.primary import databases, judges, tables
from tests.drills.primary.lives import DEBEZIUM, Settings
from tests.drills.primary.providers import Provider
from tests.drills.primary.readers import Connector, Replica
from tests.support.installations import MYSQL_84
from tests.support.proxy import Proxy
from tests.support.skips import lacks
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def test_replica_and_debezium_have_the_primarys_rows_after_a_start_a_join_and_a_restart(world):
    try:
        toolchains.java_program("debezium", "DebeziumReader")
    except toolchains.UnreachableError as error:
        lacks(f"Debezium cannot be built: {error}")
    settings = Settings(MYSQL_84, "ON")
    provider, cluster = Provider(world, settings), world.cluster()
    cluster.start_receiver(provider.primary)
    cluster.start_listeners()
    login, leader = accounts.create_at_relay(cluster), cluster.leader()
    server = databases.start(world, "replica", settings, server_id=100)
    with contextlib.ExitStack() as stack:
        writers = stack.enter_context(provider.writers)
        door = stack.enter_context(Proxy(leader.host, leader.listen_port))
        replica = Replica(server, door, login, has_gtids=True)
        debezium = stack.enter_context(Connector(DEBEZIUM, door, login, world.directory / DEBEZIUM, wanted=tables.ALL))

        def compare():
            writers.wait_for_more()
            with writers.paused():
                mark = writers.mark()
                wait_for(lambda: debezium.supervise() or debezium.has_mark(mark), what="Debezium", seconds=120)
                wait_for(lambda: replica.has_mark(mark), what="the replica", explain=server.replica_errors)
                rows = databases.read_rows(provider.primary, tables.ALL)
                assert server.checksums() == provider.primary.checksums()
                assert not judges.judge(debezium.read_holding(), rows, None, has_gtids=True)

        # A mark in the snapshot arrives before the rows of later tables. Any mark after this one is in the stream.
        first = writers.mark()
        wait_for(lambda: debezium.supervise() or debezium.has_mark(first), what="the snapshot", seconds=120)
        compare()
        fourth = cluster.add_member("n4")
        fourth.start_listener()
        door.aim(fourth.host, fourth.listen_port)
        door.cut()
        compare()
        cluster.stop()
        writers.wait_for_more()
        cluster.start()
        compare()
