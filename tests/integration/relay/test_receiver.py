"""The receiver against real sources, over a node that commits at once.

The whole way through three nodes to real replicas is tested elsewhere; here is what only a real source can show: where
its transactions end, what it sends after a restart, and its own words.
"""

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser, ResumePoint
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.wire import commands
from kingbus.relay.source.choice.candidates import SourceCheckError
from tests.support.event_kinds import every_kind_of_transaction
from tests.support.events import BinlogFile, packets_of
from tests.support.processes import free_port
from tests.support.scenes.receiver import Pull, assert_files_are_those_of, in_thread, pulling
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer

pytestmark = pytest.mark.mysql


UUID = "50b5308f-e4f4-11f1-a9f2-02fc00000001"


def assert_boundaries_are_where_the_next_begins(source: MySQLServer) -> None:
    """Packet by packet: each visible end is the start of a GTID, ROTATE or STOP event, or the end.

    And each GTID event, but for those inside nothing, begins at a visible end.
    """
    executed = GtidSet()
    for name in source.binlog_files():
        data = bytearray(source.binlog_path(name).read_bytes())
        data[4 + 17] &= 0xFE
        events, at = [], 4
        while at < len(data):
            size = int.from_bytes(data[at + 9 : at + 13], "little")
            events.append((at, bytes(data[at : at + size])))
            at += size
        rotate = next(BinlogFile(name).sent_from(4))
        point = ResumePoint(
            channel=0, epoch=1, session=1, by_position=False, file_name="", position=0,
            executed=executed, file_created=0, file_start=None, last_transaction=None,
            dump_position=4,
        )  # fmt: skip
        stream = BinlogStreamParser(point, batch_bytes=1)
        ends = {4}
        for packet in packets_of([rotate, *[event for _, event in events]]):
            stream.receive(packet)
            for batch in stream.take(idle=True):
                if batch.meta.visible_packets:
                    ends.add(batch.meta.visible_position)
        starts = {at for at, event in events if event[4] in {33, 34, 42}}
        others = {at for at, event in events if event[4] in {3, 4, 15, 35}}
        assert ends - {len(data)} <= starts | others, name
        assert starts <= ends, name
        assert len(data) in ends, name


async def test_stored_binlogs_equal_those_that_the_source_wrote(installation, tmp_path) -> None:
    """Every kind of transaction, restarts and a kill: files are equal, boundaries are the source's.

    After each interruption the receiver goes on by position, so that not even the events between the transactions are
    missing.
    """
    with MySQLServer(
        installation, tmp_path / "source", server_id=11, is_lean=True, extra=["local_infile=ON"]
    ) as source:
        async with pulling(source) as pull:
            await in_thread(every_kind_of_transaction, source, tmp_path)
            await pull.has_all_of(source)
            assert_files_are_those_of(source, pull.node)
            await in_thread(assert_boundaries_are_where_the_next_begins, source)
            for interrupt in (source.restart, lambda: (source.kill9(), source.start())):
                await in_thread(interrupt)
                await in_thread(source.execute, "INSERT INTO t.i (x) VALUES ('after')")
                await pull.has_all_of(source)
                assert_files_are_those_of(source, pull.node)
            assert pull.receiver.status().status == "running"
            assert pull.node.sessions() == 3

            # Another leader, while the source writes on.
            pull.node.step_down()
            await in_thread(source.execute, "FLUSH LOGS")
            await pull.until(lambda: pull.receiver.status().status == "stopped", "stopped")
            pull.node.lead(2)
            await pull.has_all_of(source)
            assert_files_are_those_of(source, pull.node)


async def test_the_receiver_resumes_across_checksum_changes_and_positions_beyond_4_gib(
    installation, tmp_path, monkeypatch
) -> None:
    """A source without checksums, with them, without: files stay equal over each new session.

    Every position counts as past 4 GiB here, so that each resume goes the way that such a file would: the GTID form
    with a position, or on 5.6 the file from its beginning.
    """
    monkeypatch.setattr(commands, "_POSITION_MAX", 0)
    with MySQLServer(installation, tmp_path / "source", server_id=11, is_lean=True) as source:
        source.execute("SET GLOBAL binlog_checksum = NONE")
        source.execute("CREATE DATABASE t")
        source.execute("CREATE TABLE t.i (id INT AUTO_INCREMENT PRIMARY KEY, x LONGBLOB)")
        source.execute("INSERT INTO t.i (x) VALUES (REPEAT('x', 17000000))")
        async with pulling(source) as pull:
            await pull.has_all_of(source)
            for term, checksum in enumerate(("CRC32", "NONE", "CRC32"), 2):
                pull.node.step_down()
                await in_thread(source.execute, "INSERT INTO t.i (x) VALUES ('before')")
                await in_thread(source.execute, f"SET GLOBAL binlog_checksum = {checksum}")
                await in_thread(source.execute, "INSERT INTO t.i (x) VALUES ('behind')")
                await pull.until(lambda: pull.receiver.status().status == "stopped", "stopped")
                pull.node.lead(term)
                await pull.has_all_of(source)
                assert_files_are_those_of(source, pull.node)
            algorithms = [row.start.checksum_algorithm for row in pull.node.state.files]
            assert algorithms[-4:] == [0, 1, 0, 1]


async def test_permanent_source_errors_such_as_a_wrong_password_give_a_one_sentence_message(modern, tmp_path) -> None:
    """Wrong password, TLS, gtid_mode, own uuid, purged logs, a source that lost its log."""
    extra = ["log_replica_updates=OFF"]  # which is all right until it is a replica itself
    with MySQLServer(modern, tmp_path / "source", server_id=11, is_lean=True, extra=extra) as source:
        pull = Pull()

        async def refusal(config, password=REPLICATION_PASSWORD) -> str:
            with pytest.raises(SourceCheckError) as caught:
                await pull.receiver.candidates.find_usable_source_server(config, password)
            assert REPLICATION_PASSWORD not in caught.value.explain()
            return str(caught.value)

        info = await pull.receiver.candidates.find_usable_source_server(
            pull.config(source, tls="required"), REPLICATION_PASSWORD
        )
        assert info.server_uuid == source.server_uuid() and info.version.startswith("9.")
        assert not info.unlogged
        assert "Access denied for user 'repl'" in await refusal(pull.config(source), "wrong")
        for user, how, words in (
            ("unprivileged", "", "lacks the privilege REPLICATION SLAVE"),
            ("locked", "ACCOUNT LOCK", "(error 3118)"),
            ("expired", "PASSWORD EXPIRE", "(error 1862)"),
        ):
            created = f"CREATE USER {user} IDENTIFIED BY '{REPLICATION_PASSWORD}' {how}"
            await in_thread(source.execute, created)
            assert words in await refusal(pull.config(source, user=user))
        # What passes by itself is no matter for an operator.
        await in_thread(source.execute, "SET GLOBAL offline_mode = ON")
        with pytest.raises(SourceCheckError, match="offline mode") as caught:
            await pull.receiver.candidates.find_usable_source_server(pull.config(source), REPLICATION_PASSWORD)
        assert isinstance(caught.value.__cause__, SourceUnreachableError)
        await in_thread(source.execute, "SET GLOBAL offline_mode = OFF")
        own = pull.config(source, server_uuid=source.server_uuid())
        assert "own server uuid" in await refusal(own)
        assert "equal server ids" in await refusal(pull.config(source, server_id=11))
        nobody = pull.config(source, addresses=[f"127.0.0.1:{free_port()}"])
        assert "refused" in (await refusal(nobody)).lower()
        missing = pull.config(source, tls="verify-ca")
        missing.tls.ca = str(tmp_path / "none.pem")
        assert "none.pem" in await refusal(missing)
        untrusted = pull.config(source, tls="verify-ca")
        assert "certificate verify failed" in (await refusal(untrusted)).lower()

        await in_thread(source.execute, "CREATE DATABASE held")
        async with pulling(source) as pull:
            await pull.has_all_of(source)
            pull.node.step_down()
            await in_thread(source.execute, "CREATE DATABASE lost")
            await in_thread(source.execute, "FLUSH LOGS")
            await in_thread(source.purge_closed_files)
            pull.node.lead(2)
            await pull.until(lambda: pull.receiver.status().status == "error", "a gap")
            lost = str(GtidSet.parse(source.gtid_purged()).subtract(pull.node.state.executed))
            assert lost and lost in pull.receiver.status().error
            assert "purged" in pull.receiver.status().error

            # The other way round: the source has forgotten everything.
            await in_thread(source.execute, "RESET BINARY LOGS AND GTIDS")
            pull.node.configure(pull.config(source))
            held = f"the relay has transactions that the source lacks: {pull.node.state.executed}"
            await pull.until(lambda: held in pull.receiver.status().error, held)

        # It is a replica: as what it has executed says, or its status, which not all may see.
        pull = Pull()
        other = f"{UUID}:1"
        for statement in (f"SET gtid_next = '{other}'", "COMMIT", "SET gtid_next = AUTOMATIC"):
            await in_thread(source.execute, statement)
        info = await pull.receiver.candidates.find_usable_source_server(pull.config(source), REPLICATION_PASSWORD)
        assert info.unlogged == "log_replica_updates"
        await in_thread(source.execute, "RESET BINARY LOGS AND GTIDS")
        await in_thread(source.execute, f"GRANT REPLICATION CLIENT ON *.* TO {REPLICATION_USER}")
        for is_replica in (False, True):
            info = await pull.receiver.candidates.find_usable_source_server(pull.config(source), REPLICATION_PASSWORD)
            assert bool(info.unlogged) == is_replica
            await in_thread(source.execute, "CHANGE REPLICATION SOURCE TO SOURCE_HOST = 'nowhere'")


async def test_starting_from_the_current_position_records_the_skipped_binlog_range_as_a_gap(modern, tmp_path) -> None:
    """`start_from: now` begins inside a file; another source gets a new epoch, nothing twice."""
    with (
        MySQLServer(modern, tmp_path / "one", server_id=11, is_lean=True) as one,
        MySQLServer(modern, tmp_path / "two", server_id=12, is_lean=True) as two,
    ):
        await in_thread(one.execute, "CREATE DATABASE early")
        await in_thread(_follow, two, one)
        _, begins_at = one.binlog_position()
        async with pulling(one, start_from="now") as pull:
            await pull.until(lambda: pull.receiver.status().status == "running", "running")
            assert pull.node.state.executed == GtidSet.parse(one.gtid_executed())
            assert pull.node.state.purged == pull.node.state.executed
            await in_thread(one.execute, "CREATE DATABASE later")
            await pull.has_all_of(one)
            (gap,) = pull.node.state.files[-1].gaps
            assert gap.end == begins_at
            executed = one.gtid_executed()
            await in_thread(two.wait_for_gtids, executed)
            await in_thread(two.stop_replica)
            await in_thread(two.execute, "CREATE DATABASE elsewhere")
            pull.node.configure(pull.config(two))
            await pull.has_all_of(two)
            assert pull.node.state.epoch == 2
            assert len({row.served_name for row in pull.node.state.files}) == len(pull.node.state.files)


def _follow(replica: MySQLServer, source: MySQLServer) -> None:
    replica.change_source(host=source.host, port=source.port)
    replica.start_replica()
