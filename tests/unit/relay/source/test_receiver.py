"""The receiver against a source in memory: kingbus's own listener, with scripted streams.

The client half is the real one (PyMySQL and the socket), the node commits at once or on demand.
"""

import itertools
import socket
import time
from dataclasses import replace
from typing import Any

import pytest
import structlog.testing
import trio
import trio.testing

from kingbus.base import metrics
from kingbus.base.pb.command_pb2 import AcceptGap, Command, Purge, ReceiverSession, ServerConfig
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, ClusterKeyring
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol import server
from kingbus.mysql.protocol.constants import Capability
from kingbus.mysql.servers.questions import SourceQueries
from kingbus.relay.accounts.users import build_user_record, user_from_stored_record
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest
from kingbus.relay.source import polling as source_watch
from kingbus.relay.source.choice import candidates
from kingbus.relay.source.choice.candidates import SourceCheckError
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.host import ReceiverTimings
from kingbus.relay.sql.system_variables import SYSTEM_VARIABLE_DEFINITIONS
from kingbus.relay.sql.tables import compute_status_variables
from kingbus.relay.state.command import encode_command
from tests.support.events import MODERN, OLD, BinlogFile, query
from tests.support.mariadb_events import MariaDBFile, some_of_everything
from tests.support.replicas.served_properties import MemoryConnections, MemorySource
from tests.support.source.scripted_source import (
    A_TEXT,
    DDL,
    PASSWORD,
    SHORT,
    SOURCE_UUID,
    A,
    Pull,
    ScriptedSource,
    one_file,
    pulling,
    serving,
    source_of,
)


async def test_changed_source_password_is_reported_while_the_dump_keeps_running():
    """The problem goes as soon as the new password is stored."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:

        def codes() -> list[str]:
            return [each.code for each in pull.receiver.status().problems]

        await pull.until_status("running")
        source.server.set_users([user_from_stored_record(build_user_record("repl", "another"))])
        await pull.until(lambda: codes() == ["source-password"])
        assert pull.receiver.status().status == "running"

        config = pull.config(source.address, password="another")
        pull.receiver.expect_password_change(config)
        pull.node.configure(config)
        assert codes() == []
        assert len(source.requests) == 1


async def test_failover_candidates_are_still_monitored_while_the_source_rejects_the_password():
    source, other = (source_of(one_file(), executed=f"{A_TEXT}:1-2") for _ in range(2))
    async with serving(other), pulling(source) as pull:
        pull.node.configure(pull.config(source.address, other.address))
        await pull.until_status("running")
        source.server.set_users([user_from_stored_record(build_user_record("repl", "another"))])
        await pull.until(lambda: "source-password" in [each.code for each in pull.receiver.status().problems])

        def is_seen() -> bool:
            seen = pull.receiver._monitor.get_address_monitor(other.address).other
            return seen is not None and str(seen.report.info.gtid_executed) == executed

        for last in (3, 4):  # one poll may have been under way
            other.properties.executed = executed = f"{A_TEXT}:1-{last}"
            await pull.until(is_seen)


async def test_receiver_stores_the_sources_events_and_updates_status_and_metrics():
    """First by GTID set; then each transaction as it comes; the metrics follow."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    events = metrics.value("kingbus_receiver_events_total")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-2"))
        assert pull.receiver.status().status == "running"
        assert pull.receiver.status().seconds_behind_source == 0
        assert metrics.value("kingbus_receiver_status", status="running") == 1
        (request,) = source.requests
        assert (request.kind, request.file_name, request.position) == ("gtid", "", 4)
        assert request.heartbeat_v2_accepted and request.checksum == "CRC32"
        assert request.heartbeat_period_s == 1
        assert request.server_id == pull.identity.server_id
        assert request.replica_uuid == pull.identity.server_uuid

        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until_whole(file)
        events += len(file.events)
        await pull.until(lambda: metrics.value("kingbus_receiver_events_total") == events)
        recorded = pull.node.state.source
        assert (recorded.source_uuid, recorded.source_id) == (SOURCE_UUID, 11)
        assert (recorded.epoch, recorded.source_version) == (1, "9.7.4-kingbus")


async def test_receiver_session_entry_has_the_mode_and_the_variables() -> None:
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        recorded = pull.node.state.source
        assert recorded.mode and recorded.gtid_mode and recorded.variables


async def test_source_variables_changed_during_a_dump_are_reported(monkeypatch):
    """A new file is the sign: gtid_mode begins one. The dump goes on meanwhile."""
    monkeypatch.setattr(source_watch, "ASK_SECONDS", 600.0)
    monkeypatch.setattr(source_watch, "POLL_SECONDS", 0.01)
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    source.properties.gtid_mode, source.properties.known = ("OFF_PERMISSIVE", {"binlog_format": "MIXED"})
    async with pulling(source, mode="position") as pull:
        await pull.until_status("running")
        assert pull.node.state.source.gtid_mode == "OFF_PERMISSIVE"
        source.properties.gtid_mode = "ON_PERMISSIVE"
        source.properties.known = {"binlog_format": "ROW"}
        source.send(*BinlogFile("bin.000002", created=int(time.time()) + 5).begin().sent_from(4))
        await pull.until(lambda: pull.node.state.source.gtid_mode == "ON_PERMISSIVE")
        assert pull.node.state.source.variables["binlog_format"] == "ROW"
        assert len(source.requests) == 1


async def test_incident_event_is_recorded_in_raft(monkeypatch):
    monkeypatch.setattr(source_watch, "POLL_SECONDS", 0.01)
    file = one_file().transaction(A, 3, [(EventType.INCIDENT, bytes(3))])
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        monitor, state = pull.receiver._monitor.get_address_monitor(source.address), pull.node.state
        for _ in range(2):  # at the second, what follows from the first is stored
            last = monitor.polls
            await pull.until(lambda last=last: monitor.polls is not last)
        assert state.choice.incident == f"{file.name}:{file.position}"
        assert "incident" in [each.code for each in pull.receiver.status().problems]


async def test_a_listener_started_later_is_registered_with_the_source():
    """Tools that follow a topology find the relay's replicas by it."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")

    def ports():
        return {each.port for each in source.server.connections.registered_replicas()}

    async with pulling(source) as pull:
        await pull.until_status("running")
        assert ports() == {0}
        listener = ServerConfig(member_id=pull.node.member_id, started=True, address="127.0.0.1:3391")
        proposal = await pull.node.propose(encode_command(Command(server_config=listener)))
        await proposal.applied()
        await pull.until(lambda: 3391 in ports(), "the port")
        assert len(source.requests) == 1


async def test_a_listener_started_during_the_login_is_registered_with_the_source():
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        addresses = itertools.chain([("relay", 0)], itertools.repeat(("relay", 3391)))
        pull.identity.reported = lambda source: next(addresses)
        await pull.until(
            lambda: 3391 in {each.port for each in source.server.connections.registered_replicas()}, "the port"
        )


@pytest.mark.parametrize("compression", ["zlib", "zstd"])
async def test_a_compressed_connection_delivers_the_same_events(compression: str) -> None:
    """Byte for byte, whatever numbers the source's packets have: on a compressed connection real ones leave some out,
    and nobody looks.
    """
    file = one_file(300)
    source = source_of(file, executed=f"{A_TEXT}:1-301", at_once=True, skipped_numbers=True)
    async with pulling(source, compression=compression) as pull:
        await pull.until_whole(file)
        file.transaction(A, 301, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until_whole(file)
        assert pull.node.sessions() == 1


async def test_receiver_reports_an_error_if_the_source_lacks_the_configured_compression() -> None:
    """It is an operator's matter, and said in words; nothing is pulled without."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    with pytest.MonkeyPatch.context() as patch:
        offered = server.SERVER_CAPABILITIES & ~Capability.ZSTD_COMPRESSION_ALGORITHM
        patch.setattr(server, "SERVER_CAPABILITIES", offered)
        async with pulling(source, compression="zstd") as pull:
            await pull.until_status("error", "the source does not offer zstd compression")
            assert source.requests == []


async def test_receiver_requests_the_dump_only_after_its_session_entry_is_committed():
    """While the session's entry is not committed no dump command goes out."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with serving(source):
        pull = Pull()
        pull.node.lead()
        pull.node.configure(pull.config(source.address))
        pull.node.is_holding = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull.receiver.run)
            await pull.until(lambda: pull.node._waiting, "a proposal")
            await trio.testing.wait_all_tasks_blocked(0.1)
            assert source.requests == []
            pull.node.is_holding = False
            pull.node.commit()
            await pull.until_status("running")
            nursery.cancel_scope.cancel()


async def test_a_lost_connection_is_resumed_by_position():
    """The dump is asked for from the last transaction's start; nothing is stored twice."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        last = file.events[-2].start
        source.end()
        await pull.until(lambda: len(source.requests) >= 2, "a second session")
        assert (source.requests[1].kind, source.requests[1].position) == ("position", last)
        file.transaction(A, 3, DDL)
        await pull.until_status("running")
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until_whole(file)


async def test_receiver_stop_survives_a_leader_change_until_it_is_started_again():
    """A stop ends the session at once; a new leader does not start it; a start resumes."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_status("running")
        pull.node.configure(pull.config(source.address, started=False))
        await pull.until_status("stopped")
        assert pull.node.state.session == 0
        pull.node.step_down()
        pull.node.lead(2)
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert pull.receiver.status().status == "stopped" and pull.node.sessions() == 1

        pull.node.configure(pull.config(source.address))
        await pull.until_status("running")
        assert pull.node.sessions() == 2


async def test_source_heartbeat_advances_the_receivers_caught_up_timestamp():
    """With a heartbeat; that is not known before, nor of a receiver that was stopped."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        assert pull.receiver.status().received_until_source_time is None
        begun = time.time()
        source.send(file.heartbeat(file.position))
        await pull.until(lambda: pull.receiver.status().received_until_source_time is not None)
        # The source tells its clock in whole seconds.
        assert begun - 2 < pull.receiver.status().received_until_source_time <= time.time()
        pull.node.configure(pull.config(source.address, started=False))
        await pull.until_status("stopped")
        assert pull.receiver.status().received_until_source_time is None


async def test_every_receiver_log_line_includes_the_source_address():
    """The first one too, although nothing is connected yet."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    with structlog.testing.capture_logs() as lines:
        async with pulling(source) as pull:
            await pull.until_status("running")
    told = [(line["event"], line["source"]) for line in lines if line["layer"] == "receiver"]
    assert told == [(event, source.address) for event in ("connecting", "dump requested", "running")]


async def test_receiver_stops_on_leadership_loss_and_resumes_on_reelection():
    """Without leadership it is stopped; with it it pulls as the log says."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_status("running")
        pull.node.step_down()
        await pull.until_status("stopped")
        pull.node.lead(2)
        await pull.until_status("running")
        assert pull.node.sessions() == 2 and pull.node.state.source.term == 2


async def test_receiver_reconnects_when_a_newer_receiver_session_is_committed():
    """When the log refuses a batch the session ends, and a new one takes over."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        foreign = ReceiverSession(epoch=1, source_uuid=SOURCE_UUID, source_address=source.address, term=1, member_id=9)
        pull.node.held.command(Command(receiver_session=foreign))
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.sessions() == 3, "a new session")
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        assert pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-3")


async def test_receiver_reconnects_when_the_state_machine_rejects_an_event_batch():
    """Everything behind it would be refused too, so a new session sends all of it again."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        await pull.until_status("running")
        commit = pull.node.held.commit

        def damaged(data):
            pull.node.held.commit = commit
            return commit(data[:-100])  # fewer packets than the batch says

        pull.node.held.commit = damaged
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.sessions() == 2, "a new session")
        await pull.until_whole(file)


async def test_receiver_reconnects_when_a_raft_proposal_is_lost():
    """Whether it is in the log nobody knows: a new session asks from what is applied."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        await pull.until_status("running")
        pull.node.is_holding = True
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.under_way, "a proposal")
        pull.node.is_holding = False
        pull.node.lose()
        await pull.until(lambda: pull.node.sessions() == 2, "a new session")
        await pull.until_whole(file)


async def test_metric_shows_the_bytes_received_of_an_unfinished_transaction():
    """The gauge says how much of a transaction is here, and 0 when the session is over."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")

    def gauge():
        return metrics.value("kingbus_receiver_open_transaction_bytes")

    async with pulling(source) as pull:
        await pull.until_status("running")
        before = len(file.events)
        file.transaction(A, 3, [(2, query(b"BEGIN")), (30, bytes(500)), (16, bytes(8))])
        begin, rows = file.events[before : before + 4], file.events[before + 2]
        source.send(begin[0].event)
        await pull.until(lambda: gauge() == begin[0].end - begin[0].start)
        source.send(begin[1].event, rows.event)
        await pull.until(lambda: gauge() == rows.end - begin[0].start)
        assert pull.node.state.visible.position == begin[0].start
        pull.node.step_down()
        await pull.until_status("stopped")
        assert gauge() == 0


async def test_source_reusing_a_binlog_name_for_a_different_file_starts_a_new_binlog_epoch():
    """The source was set up anew with the same uuid: a new epoch, asked for by GTID set."""
    file, other = one_file(), BinlogFile("bin.000001", created=1_800_000_000)
    executed = GtidSet.parse(f"{A_TEXT}:1-2")
    other.begin(executed).transaction(A, 3, DDL)
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    source.scripts.append(lambda request: list(other.sent_from(request.position)))
    source.scripts.append(lambda _request: list(other.sent_from(4)))
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        source.properties.purged = f"{A_TEXT}:1-2"
        source.end()
        await pull.until(lambda: len(source.requests) == 3, "a third session")
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-3"))
        assert pull.node.state.epoch == 2
        assert [request.kind for request in source.requests] == ["gtid", "position", "gtid"]
        names = [row.served_name for row in pull.node.state.files]
        assert names == ["bin.000001", "e2-bin.000001"]


async def test_source_reusing_a_purged_binlog_name_starts_a_new_epoch() -> None:
    """It was reset and told what had been executed, and counts its files from 1: a new epoch."""
    first, second = one_file(), BinlogFile("bin.000002")
    first.rotate(second.name)
    second.begin(GtidSet.parse(f"{A_TEXT}:1-2")).transaction(A, 3, DDL)
    again = BinlogFile("bin.000001", created=1_800_000_000)
    again.begin(GtidSet.parse(f"{A_TEXT}:1-3")).transaction(A, 4, DDL)
    unknown = DumpRefusedError(1236, "HY000", "Could not find first log file name in binary log index file")
    source = source_of(first, second, executed=f"{A_TEXT}:1-4", refusals=[None, unknown])
    source.scripts.append(lambda _request: [])
    source.scripts.append(lambda _request: list(again.sent_from(4)))
    async with pulling(source) as pull:
        await pull.until_whole(second)
        purge = Purge(first_index=pull.node.state.files[1].first_index)
        pull.node.held.command(Command(purge=purge))
        assert len(pull.node.state.files) == 1
        source.properties.purged = f"{A_TEXT}:1-3"
        source.end()
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-4"))
        names = [row.served_name for row in pull.node.state.files]
        assert names == ["bin.000002", "e2-bin.000001"]


async def test_receiver_falls_back_to_a_gtid_dump_after_error_1236_for_a_binlog_name():
    """Error 1236 for the file name: the next session asks by GTID set, in the same epoch."""
    file, follow = one_file(), BinlogFile("bin.000009")
    follow.begin(GtidSet.parse(f"{A_TEXT}:1-2")).transaction(A, 3, DDL)
    unknown = DumpRefusedError(1236, "HY000", "Could not find first log file name in binary log index file")
    source = source_of(file, executed=f"{A_TEXT}:1-3", refusals=[None, unknown])
    source.scripts.append(lambda _request: [])
    source.scripts.append(lambda _request: list(follow.sent_from(4)))
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        source.properties.purged = f"{A_TEXT}:1-2"
        source.end()
        await pull.until(lambda: len(source.requests) == 3, "a third session")
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-3"))
        assert [request.kind for request in source.requests] == ["gtid", "position", "gtid"]
        assert source.requests[2].gtid_set == GtidSet.parse(f"{A_TEXT}:1-2")
        assert pull.node.state.epoch == 1
        await pull.until_status("running")


TORN = DumpRefusedError(1236, "HY000", "binlog truncated in the middle of event; consider out of disk space on master")


@pytest.mark.parametrize("is_torn", [True, False])
async def test_receiver_skips_a_truncated_transaction_left_by_a_mariadb_source_crash(*, is_torn: bool) -> None:
    """MariaDB leaves half an event or half a transaction at the end of the file. Asked by GTID it begins with the next
    one.
    """
    crashed, end, half = crashed_file()
    follow = MariaDBFile("mdb-bin.000002").begin(GtidSet.parse("0-1-2")).insert(3)
    sent = [*crashed.sent_from(4), *half]
    if not is_torn:
        sent += follow.sent_from(4)
    source = crashed_source(sent, list(follow.sent_from(4)), refusals=[TORN if is_torn else None])
    async with serving(source), pulling(source, flavor="mariadb") as pull:
        await pull.until(lambda: str(pull.node.state.executed) == "0-1-3")
        await pull.until_status("running")
        assert [row.end_position for row in pull.node.state.files] == [end, follow.position]
    assert [request.kind for request in source.requests] == ["gtid", "gtid"]


async def test_receiver_is_not_shown_as_running_while_it_reconnects() -> None:
    """Although the next one begins at once, the source may take long to answer it."""
    crashed, _, half = crashed_file()
    follow = MariaDBFile("mdb-bin.000002").begin(GtidSet.parse("0-1-2")).insert(3)
    source, seen = crashed_source(list(crashed.sent_from(4))), []

    def again(_request: DumpRequest) -> list[bytes]:
        seen.append(pull.receiver.status().status)
        return list(follow.sent_from(4))

    source.scripts.append(again)
    async with pulling(source, flavor="mariadb") as pull:
        await pull.until_status("running")
        source.send(*half, *follow.sent_from(4))
        await pull.until(lambda: str(pull.node.state.executed) == "0-1-3")
        await pull.until_status("running")
    assert seen == ["connecting"]


async def test_source_binlog_damaged_mid_file_puts_the_receiver_in_error_state() -> None:
    """Its file is damaged before the end: it is not asked again and again without a pause."""
    crashed, _, half = crashed_file()
    source = crashed_source([*crashed.sent_from(4), *half], refusals=[TORN] * 100)
    async with serving(source), pulling(source, flavor="mariadb") as pull:
        await pull.until_status("error", "truncated")
        assert len(source.requests) == 2
        await pull.until(lambda: len(source.requests) > 2, "another try")
    assert {request.kind for request in source.requests} == {"gtid"}, "by position it never could"


def crashed_file() -> tuple[MariaDBFile, int, list[bytes]]:
    """Two transactions, where they end, and the third without its last event."""
    file = MariaDBFile().begin().ddl(1).ddl(2)
    more = MariaDBFile().begin().ddl(1).ddl(2).insert(3)
    return file, file.position, [event.event for event in more.events[len(file.events) : -1]]


def crashed_source(*scripts: list[bytes], **options: Any) -> ScriptedSource:
    version = "10.11.19-MariaDB-log"
    properties = MemorySource(flavor="mariadb", version=version, executed="0-1-3", purged="")
    answers = [lambda _request, sent=sent: sent for sent in scripts]
    return ScriptedSource(properties=properties, scripts=answers, shows=answers[0], **options)


@pytest.mark.parametrize(
    ("refusal", "words"),
    [
        (DumpRefusedError(1236, "HY000", "the source purged required binary logs"), "purged"),
        (
            DumpRefusedError(1236, "HY000", "Client requested source to start replication from position > file size"),
            "position > file size",
        ),
        (DumpRefusedError(1227, "42000", "Access denied; you need"), "Access denied"),
    ],
)
async def test_receiver_shows_a_permanent_source_error_and_resumes_once_it_is_fixed(refusal, words):
    """The source's own words are shown; when the cause is gone it runs again by itself."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2", refusals=[refusal, refusal])
    good = source.scripts[0]
    source.scripts = [lambda _request: [], lambda _request: [], good]
    async with pulling(source) as pull:
        await pull.until_status("error", words)
        await pull.until_status("running")
        assert len(source.requests) == 3


async def test_source_start_retries_immediately_from_the_error_state():
    """The same configuration applied again ends the wait in state `error`."""
    refusal = DumpRefusedError(1236, "HY000", "the source purged required binary logs")
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2", refusals=[refusal])
    good = source.scripts[0]
    source.scripts = [lambda _request: [], good]
    async with serving(source):
        pull = Pull()
        pull.receiver._timings = ReceiverTimings(error_retry_delay_seconds=3600)
        pull.node.lead()
        pull.node.configure(pull.config(source.address))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull.receiver.run)
            await pull.until_status("error")
            pull.node.configure(pull.config(source.address))
            await pull.until_status("running")
            nursery.cancel_scope.cancel()


async def test_receiver_confirms_leadership_and_retries_after_a_duplicate_server_uuid_error():
    """Another dump with the cluster's uuid: read-index, then another try; never a stop."""
    replaced = DumpRefusedError(
        1236, "HY000", "A replica with the same server_uuid/server_id as this replica has connected"
    )
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2", refusals=[replaced])
    async with pulling(source) as pull:
        await pull.until(lambda: len(source.requests) == 2, "another try")
        await pull.until_status("running")
        assert pull.node.reads == 1


async def test_receiver_pauses_while_the_disk_quota_is_full_and_resumes_when_space_is_freed():
    """Nothing is proposed beyond the reserve; the words are the pinned ones."""
    full = [False]
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source, is_full=lambda: full[0]) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        full[0] = True
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until_status("error")
        assert pull.receiver.status().error == "reserve full"
        assert pull.node.state.executed.count() == 2
        full[0] = False
        await pull.until(lambda: pull.node.state.visible.position == file.position)


async def test_briefly_full_disk_quota_pauses_the_receiver_without_disconnecting(monkeypatch):
    """A purge makes room: until then it only stops reading."""
    monkeypatch.setitem(globals(), "SHORT", replace(SHORT, disk_full_wait_seconds=10))
    looks = []

    def is_full():
        looks.append(len(looks))
        return 3 <= len(looks) <= 5

    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source, is_full=is_full) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        assert len(looks) > 5
        assert pull.node.sessions() == 1


async def test_the_next_candidate_is_tried_when_the_first_is_unreachable():
    """Three failures in a row, then the other address."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    with trio.socket.socket() as closed:
        await closed.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{closed.getsockname()[1]}"
        async with pulling(source, dead) as pull:
            await pull.until_status("connecting", "refused")
            await pull.until_status("running")
            assert pull.receiver.status().address == source.address


async def test_an_unsuitable_candidate_is_skipped():
    """gtid_mode OFF at the first: the second is pulled from; alone it is an error."""
    unfit = source_of(one_file(), executed="")
    unfit.properties.gtid_mode = "OFF"
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with serving(unfit), pulling(source, unfit.address) as pull:
        await pull.until_status("running")
        assert pull.receiver.status().address == source.address
        pull.node.configure(pull.config(unfit.address))
        await pull.until_status("error", "gtid_mode=OFF")


async def test_an_invalid_source_uuid_does_not_end_the_receiver() -> None:
    """Some services only resemble a server."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    source.properties.server_uuid = "relay-1"
    async with pulling(source) as pull:
        await pull.until_status("connecting", "does not answer as a MySQL server does")


async def test_receiver_error_names_the_gtids_that_the_source_purged_or_lacks():
    """Checked before the session: the log gets no session that could not go on."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.executed.count() == 2)
        sessions = pull.node.sessions()
        source.properties.executed, source.properties.purged = f"{A_TEXT}:1-9", f"{A_TEXT}:1-5"
        source.end()
        await pull.until_status("error", f"{A_TEXT}:3-5")
        source.properties.executed, source.properties.purged = f"{A_TEXT}:1", ""
        await pull.until_status("error", f"that the source lacks: {A_TEXT}:2")
        assert pull.node.sessions() == sessions


async def test_source_that_was_briefly_behind_the_relay_is_retried_without_the_long_delay():
    """A node of another relay cluster, restarted, has less for a moment than was pulled from it."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with serving(source):
        pull = Pull()
        pull.receiver._timings = replace(SHORT, error_retry_delay_seconds=3600)
        pull.node.lead()
        pull.node.configure(pull.config(source.address))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull.receiver.run)
            await pull.until(lambda: pull.node.state.executed.count() == 2)
            for _ in range(2):
                source.properties.executed = f"{A_TEXT}:1"
                source.end()
                await pull.until_status("error", f"that the source lacks: {A_TEXT}:2")
                source.properties.executed = f"{A_TEXT}:1-2"
                await pull.until_status("running")
            nursery.cancel_scope.cancel()


async def test_a_mariadb_source_gets_the_same_requests_as_from_its_own_replicas():
    """By position told before the first dump, with ANNOTATE_ROWS; by file and position again."""
    first = some_of_everything(gtids=GtidSet.parse("0-1-5"), first=6)
    properties = MemorySource(flavor="mariadb", version="10.11.19-MariaDB-log", executed="0-1-12", purged="0-1-5")

    def script(request):
        return list(first.sent_from(4 if request.kind == "gtid" else request.position))

    async with (
        serving(ScriptedSource(properties=properties, scripts=[script])) as source,
        pulling(source, flavor="mariadb") as pull,
    ):
        await pull.until(lambda: pull.node.state.visible.position == first.position)
        source.end()
        await pull.until(lambda: len(source.requests) == 2)
        await pull.until_status("running")
    asked, again = source.requests
    assert (asked.kind, str(asked.gtid_set), asked.wants_annotations) == ("gtid", "0-1-5", True)
    assert asked.mariadb_capability == again.mariadb_capability == 4
    assert (again.kind, again.file_name) == ("position", first.name)
    state = pull.node.state
    assert (str(state.executed), str(state.purged)) == ("0-1-12", "0-1-5")
    assert state.source.source_version == "10.11.19-MariaDB-log"
    assert state.flavor == "mariadb"


@pytest.mark.parametrize("had", ["0-1-5", "0-1-8"])
async def test_the_header_of_a_partly_received_file_is_requested_by_position(had: str) -> None:
    """A source with a GTID index leaves it out; then the dump goes on, by GTID where something of the file is had
    already, without a wait between and without an error.
    """
    first = some_of_everything(gtids=GtidSet.parse("0-1-5"), first=6, gathered=True)
    begins = next(e.start for e in first.events if e.gtid and e.gtid[2] == int(had[4:]) + 1)
    version = "11.8.6-MariaDB-log"
    properties = MemorySource(flavor="mariadb", version=version, executed="0-1-12", purged="0-1-5")

    def script(request):
        if request.kind == "gtid":
            return list(first.begun_inside(begins, GtidSet.parse(had)))
        return list(first.sent_from(request.position))

    async with (
        serving(ScriptedSource(properties=properties, scripts=[script])) as source,
        pulling(source, flavor="mariadb", start_from=had) as pull,
    ):
        await pull.until(lambda: pull.node.state.visible.position == first.position)
        assert pull.receiver.status().error == ""
    kinds = [(each.kind, each.file_name) for each in source.requests]
    by_position = ("position", first.name)
    last = by_position if had == "0-1-5" else ("gtid", "")
    assert kinds == [("gtid", ""), by_position, last]
    assert pull.node.state.visible.position == first.position
    assert str(pull.node.state.executed) == "0-1-12"
    head = b"\xfebin" + b"".join(e.event for e in first.events[:2])
    assert pull.node.files()[first.name].startswith(head)


async def test_replica_chosen_by_the_operator_stays_the_source_across_reconnects():
    """An operator has chosen a replica of the relay, whose dump begins inside a file."""
    first = some_of_everything(gtids=GtidSet.parse("0-1-5"), first=6, gathered=True)
    begins = next(e.start for e in first.events if e.gtid and e.gtid[2] == 6)
    version = "11.8.6-MariaDB-log"
    properties = MemorySource(flavor="mariadb", version=version, executed="0-1-12", purged="0-1-5")
    replica = f"mariadb-server-{properties.server_id}"

    def script(request):
        if request.kind == "gtid":
            return list(first.begun_inside(begins, GtidSet.parse("0-1-5")))
        return list(first.sent_from(request.position))

    async with (
        serving(ScriptedSource(properties=properties, scripts=[script])) as source,
        pulling(source, flavor="mariadb", start_from="0-1-5", attached=lambda: {replica}) as pull,
    ):
        await pull.until(lambda: pull.node.state.visible.position == first.position)
    assert len(source.requests) == 3


async def test_mysql_and_mariadb_flavor_mismatch_gives_an_error_naming_both_flavors():
    """Whatever of configuration and source is MariaDB's."""
    properties = MemorySource(flavor="mariadb", version="10.11.19-MariaDB-log", executed="", purged="")
    async with serving(ScriptedSource(properties=properties)) as source, pulling(source, flavor="mysql") as pull:
        await pull.until_status("error", "the source is a mariadb server (10.11.19-MariaDB-log)")
        await pull.until_status("error", "a mysql source is configured")


async def test_event_with_a_wrong_checksum_is_counted_and_fetched_again():
    """Nothing of a corrupt event is stored; the next session reads it right."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    good = source.scripts[0]

    def corrupt(request):
        sent = good(request)
        sent[-1] = sent[-1][:30] + bytes((sent[-1][30] ^ 1,)) + sent[-1][31:]
        return sent

    source.scripts = [corrupt, good]
    before = metrics.value("kingbus_receiver_checksum_mismatches_total")
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        assert metrics.value("kingbus_receiver_checksum_mismatches_total") == before + 1
        assert pull.node.files()[file.name] == b"\xfebin" + b"".join(e.event for e in file.events)


def wrong_checksum(event):
    return event[:30] + bytes((event[30] ^ 1,)) + event[31:]


def wrong_size(event):
    return event[:9] + b"\0\0\0\0" + event[13:]


@pytest.mark.parametrize("broken", [wrong_checksum, wrong_size])
async def test_stream_error_directly_after_a_transaction_triggers_an_immediate_reconnect(broken):
    """Both are read together, and the source has nothing more to say: it is asked again."""
    file = one_file(3)
    source = source_of(file, executed=f"{A_TEXT}:1-3", at_once=True)
    good = source.scripts[0]

    def breaks_off(request):
        sent = good(request)
        return [*sent[:-1], broken(sent[-1])]

    source.scripts = [breaks_off, good]
    async with pulling(source) as pull:
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        assert len(source.requests) == 2
        assert pull.node.files()[file.name] == b"\xfebin" + b"".join(e.event for e in file.events)


async def test_receiver_builds_larger_batches_while_raft_proposals_are_pending():
    """When commits are slow, a few proposals wait and the rest makes larger batches."""
    file = one_file(1)
    source = source_of(file, executed=f"{A_TEXT}:1-60")
    async with pulling(source) as pull:
        await pull.until_status("running")
        pull.node.is_holding = True
        for number in range(2, 61):
            file.transaction(A, number, DDL)
            source.send(*[e.event for e in file.events[-2:]])
            await trio.testing.wait_all_tasks_blocked(0.001)
        assert len(pull.node._waiting) <= 8
        pull.node.is_holding = False
        pull.node.commit()
        await pull.until(lambda: pull.node.state.visible.position == file.position)
        assert len(pull.node.batches()) < 20


async def test_a_failed_source_check_reports_the_sources_own_error():
    """Wrong password, unreachable, no MySQL server: one sentence, no password, nothing changed."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with serving(source):
        pull = Pull()
        info = await pull.receiver.candidates.find_usable_source_server(pull.config(source.address), PASSWORD)
        assert info.server_uuid == SOURCE_UUID and str(info.gtid_executed) == f"{A_TEXT}:1-2"
        with pytest.raises(SourceCheckError, match="Access denied for user 'repl'"):
            await pull.receiver.candidates.find_usable_source_server(pull.config(source.address), "wrong")
        with pytest.raises(SourceCheckError, match="must be HOST:PORT"):
            await pull.receiver.candidates.find_usable_source_server(pull.config("nowhere"), PASSWORD)
        assert source.requests == [] and pull.node.sessions() == 0

    async def talk_nonsense(stream):
        await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, talk_nonsense, 0)
        port = listeners[0].socket.getsockname()[1]
        with pytest.raises(SourceCheckError, match=f"127.0.0.1:{port}"):
            await pull.receiver.candidates.find_usable_source_server(pull.config(f"127.0.0.1:{port}"), PASSWORD)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("value", "is_read_only"), [("OFF", False), ("ON", True), ("NO_LOCK_NO_ADMIN", True)])
async def test_every_mariadb_read_only_value_is_interpreted_correctly(monkeypatch, value, is_read_only):
    """MariaDB 12 has more values than ON and OFF; who fails over is told to promote it."""
    monkeypatch.setitem(
        SYSTEM_VARIABLE_DEFINITIONS, "read_only", replace(SYSTEM_VARIABLE_DEFINITIONS["read_only"], value=value)
    )
    properties = MemorySource(flavor="mariadb", version="12.0.2-MariaDB", executed="0-1-5", purged="")
    async with serving(ScriptedSource(properties=properties)) as source:
        pull = Pull()
        config = pull.config(source.address, flavor="mariadb")
        assert (await pull.receiver.query_server_info(config, PASSWORD)).read_only == is_read_only


async def test_source_check_timeout_is_fatal_only_when_configuring_a_new_source(monkeypatch):
    """One that has not answered when the time for a check is up looks like one that hangs."""
    monkeypatch.setattr(candidates, "CHECK_SECONDS_MAX", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        pull = Pull()
        config = pull.config(f"127.0.0.1:{silent.getsockname()[1]}", started=False)
        with pytest.raises(SourceCheckError, match="no answer within") as caught:
            await pull.receiver.candidates.find_usable_source_server(config, PASSWORD)
        assert "kingbus source set" in caught.value.hint
        pull.node.configure(config)
        assert (await pull.receiver.candidates.find_usable_source_server(config, PASSWORD)).version == ""


async def test_a_silent_source_is_shown_in_the_status_before_the_login_times_out():
    """It takes connections, as one that hangs does; the login may take a minute."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        pull = Pull()
        pull.receiver._timings = replace(SHORT, source_silence_seconds=0.1)
        pull.node.lead()
        pull.node.configure(pull.config(address))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull.receiver.run)
            await pull.until_status("connecting", f"{address}: no answer for")
            nursery.cancel_scope.cancel()


async def test_source_password_encrypted_with_another_key_puts_the_receiver_in_error_state():
    """It is said which key is missing, never what was sealed."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_status("running")
        foreign = pull.config(source.address)
        foreign.password.CopyFrom(
            ClusterKeyring.generate_random_key().encrypt_text("secret", SOURCE_PASSWORD_CIPHER_CONTEXT)
        )
        pull.node.configure(foreign)
        await pull.until_status("error", "the stored password cannot be read")


async def test_a_new_password_applies_to_the_next_session():
    """Any other change, and the same configuration again, begins one at once."""
    source = source_of(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_status("running")
        renewed = pull.config(source.address)
        for count, is_expected in ((1, True), (2, False)):
            if is_expected:
                pull.receiver.expect_password_change(renewed)
            pull.node.configure(renewed)
            await trio.testing.wait_all_tasks_blocked(0.01)
            await pull.until(lambda count=count: pull.node.sessions() == count)
            await pull.until_status("running")


# Without GTIDs -----------------------------------------------------------------------------------


def anonymous_file(name="bin.000001", *, old=False) -> BinlogFile:
    """Of a source with gtid_mode OFF; one of 5.6 has no GTID events at all."""
    file = BinlogFile(name, version=OLD if old else MODERN)
    if not old:
        return file.begin().transaction(b"", 0, DDL).transaction(b"", 0, DDL)
    file.format_description()
    for _ in range(2):
        file.add(EventType.QUERY, query(b"BEGIN")).add(EventType.QUERY, query(b"INSERT"))
        file.add(EventType.XID, bytes(8)).add(EventType.QUERY, query(b"CREATE TABLE u (a INT)"))
    return file


@pytest.mark.parametrize("old", [False, True])
async def test_a_source_without_gtids_is_pulled_by_position(old: bool):
    """From its oldest file on; after a lost connection from where the relay ends; no set is ever asked for, and nothing
    is counted as executed.
    """
    file = anonymous_file(old=old)
    source = source_of(file)
    source.properties.gtid_mode = "OFF"
    async with pulling(source, mode="position") as pull:
        await pull.until_whole(file)
        assert pull.receiver.status().status == "running"
        source.end()
        await pull.until(lambda: len(source.requests) >= 2, "a second session")
        file.add(EventType.QUERY, query(b"DROP TABLE t")) if old else file.transaction(b"", 0, DDL)
        await pull.until_status("running")
        source.send(*[e.event for e in file.events[-1 if old else -2 :]])
        await pull.until_whole(file)
        assert [request.kind for request in source.requests] == ["position"] * 2
        first, second = source.requests
        assert (first.file_name, first.position) == ("", 4)
        assert (second.file_name, second.position > 4) == (file.name, True)
        assert not pull.node.state.executed
        assert (pull.node.state.source.mode, pull.node.state.source.gtid_mode) == ("position", "OFF")


async def test_starting_from_now_without_gtids_begins_at_the_sources_current_binlog():
    """It is asked for by name, from its beginning."""
    file = anonymous_file("binlog.000003")
    source = source_of(anonymous_file("binlog.000002"), file)
    source.properties.gtid_mode = "OFF"
    async with pulling(source, mode="position", start_from="now") as pull:
        await pull.until_whole(file)
        assert [each.name for each in pull.node.state.files] == [file.name]
        assert source.requests[0].file_name == file.name


async def test_purged_source_binlog_in_position_mode_puts_the_receiver_in_error_state():
    """A source that purged the file of the relay leaves a gap, and no set can be asked for instead."""
    file = anonymous_file()
    source = source_of(file)
    source.properties.gtid_mode = "OFF"
    gone = DumpRefusedError(1236, "HY000", "Could not find first log file name in binary log index file")
    source.refusals = [None, *[gone] * 50]
    async with pulling(source, mode="position") as pull:
        await pull.until_whole(file)
        source.scripts = [source.scripts[0], lambda _: []]
        oldest = BinlogFile("bin.000003", created=file.created + 100).begin()
        source.shows = lambda request: list(oldest.sent_from(request.position))
        source.end()
        await pull.until_status("error", "kingbus source accept-gap bin.000003:4")
        assert {request.kind for request in source.requests} == {"position"}
        assert pull.node.state.epoch == 1


@pytest.fixture
def _hides_its_status(monkeypatch):
    """As from a user without REPLICATION CLIENT."""
    monkeypatch.setattr(SourceQueries, "_replica_status", lambda _self: None)


@pytest.mark.usefixtures("_hides_its_status")
async def test_candidate_replicating_from_the_relay_is_not_used_as_source_until_promoted():
    """It has all that the relay has and would never get more; once promoted it is taken. An operator who puts it first
    knows better.
    """
    file, attached = one_file(), {SOURCE_UUID.upper()}
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, "127.0.0.1:1", attached=lambda: attached) as pull:
        await pull.until_status("connecting", "once it is promoted")
        assert pull.node.sessions() == 0
        attached.clear()
        await pull.until_whole(file)
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, attached=lambda: {SOURCE_UUID}) as pull:
        await pull.until_whole(file)


@pytest.mark.usefixtures("_hides_its_status")
async def test_receiver_does_not_pull_from_a_source_that_became_the_relays_replica():
    """Though it is the first candidate: it has all that the relay has, and nothing else ever. Only who has just chosen
    it knows better.
    """
    file, attached = one_file(), set()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, attached=lambda: attached) as pull:
        await pull.until_whole(file)
        attached.add(SOURCE_UUID)
        sessions = pull.node.sessions()
        source.end()
        await pull.until_status("connecting", "once it is promoted")
        assert pull.node.sessions() == sessions
        await pull.fail_over(source.address)
        await pull.until_status("running")


@pytest.mark.usefixtures("_hides_its_status")
async def test_a_just_promoted_replica_is_not_mistaken_for_a_replication_loop(monkeypatch):
    """It stays in the list of replicas for some seconds, so the members are asked."""

    async def nobody():
        return ()

    monkeypatch.setitem(
        SYSTEM_VARIABLE_DEFINITIONS, "read_only", replace(SYSTEM_VARIABLE_DEFINITIONS["read_only"], value="OFF")
    )
    file, attached = one_file(), set()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, attached=lambda: attached, attached_now=nobody) as pull:
        await pull.until_whole(file)
        attached.add(SOURCE_UUID)
        sessions = pull.node.sessions()
        source.end()
        await pull.until(lambda: pull.node.sessions() > sessions)


@pytest.mark.parametrize("is_still_attached", [False, True])
async def test_writable_source_with_a_named_channel_is_a_replica_only_if_it_is_attached_now(is_still_attached):
    async def attached_now():
        return {SOURCE_UUID} if is_still_attached else set()

    file, attached = one_file(), set()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, attached=lambda: attached, attached_now=attached_now) as pull:
        await pull.until_whole(file)
        login = SourceLoginParameters(config=pull.config(source.address), address=source.address)
        connection, info = await pull.receiver.inquiry.connect_and_query_info(login)
        connection.close()
        attached.add(SOURCE_UUID)
        promoted = replace(info, read_only=False, replication="configured")
        assert await pull.receiver.inquiry._replicates_from_relay(promoted) == is_still_attached


async def test_a_silent_member_makes_neither_the_source_a_replica_nor_a_replica_a_primary():
    file, attached, other = one_file(), set(), "00000000-0000-0000-0000-000000000007"
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, attached=lambda: attached, attached_now=trio.sleep_forever) as pull:
        await pull.until_whole(file)
        login = SourceLoginParameters(config=pull.config(source.address), address=source.address)
        connection, info = await pull.receiver.inquiry.connect_and_query_info(login)
        connection.close()
        attached.update((SOURCE_UUID, other))
        writable = replace(info, read_only=False, replication="configured")
        assert not await pull.receiver.inquiry._replicates_from_relay(writable)
        assert await pull.receiver.inquiry._replicates_from_relay(replace(writable, server_uuid=other))


async def test_new_leader_keeps_the_current_source_instead_of_the_first_candidate():
    """And not with the first of the candidates, which was lost, and is there again; a new order of them is taken at its
    word.
    """
    file = one_file()
    first = source_of(file, executed=f"{A_TEXT}:1-2")
    first.properties.gtid_mode = "OFF"
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with serving(first), pulling(source, first.address) as pull:
        await pull.until_status("running")
        assert pull.receiver.status().address == source.address
        first.properties.gtid_mode = "ON"
        pull.node.step_down()
        await pull.until_status("stopped")
        pull.node.lead(2)
        await pull.until_status("running")
        assert (pull.receiver.status().address, first.requests) == (source.address, [])
        pull.node.configure(pull.config(source.address, first.address))
        pull.node.configure(pull.config(first.address, source.address))
        await pull.until(lambda: first.requests)


async def test_a_paused_receiver_pulls_nothing_until_released():
    """What was under way may yet come; nothing is proposed any more, whatever the source sends.
    Nothing of it is in the log: a start in between does not end it, and another leader is free.
    """
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        with pull.receiver.suspend_replication():
            await pull.receiver.wait_until_suspended()
            await pull.until_status("stopped")
            entries, asked = len(pull.node.held.log.entries), len(source.requests)
            source.properties.executed = f"{A_TEXT}:1-3"
            file.transaction(A, 3, DDL)
            source.send(*(event.event for event in file.events[-2:]))
            pull.node.configure(pull.config(source.address))
            pull.node.step_down()
            pull.node.lead(2)
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert len(pull.node.held.log.entries) == entries + 1
            assert len(source.requests) == asked
            assert pull.receiver.status().status == "stopped"
        await pull.until_whole(file)
        await pull.until_status("running")


async def test_receiver_rechecks_the_source_if_a_pending_batch_commits_during_reconnect():
    """A batch of the session before is committed only after the next source was looked at, which lacks it: to go on
    there would part the replicas from it. No dump is asked for.
    """
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        pull.node.is_holding = True
        events = len(file.events)
        file.transaction(A, 3, DDL)
        source.send(*(event.event for event in file.events[events:]))
        await pull.until(lambda: pull.node.under_way == 1)
        with pull.receiver.suspend_replication():
            await pull.receiver.wait_until_suspended()
        await pull.until(lambda: pull.node.under_way == 2, "a session behind the batch")
        pull.node.is_holding = False
        pull.node.commit()
        await pull.until_status("error", f"that the source lacks: {A_TEXT}:3")
        assert pull.node.state.executed.count() == 3
        assert len(source.requests) == 1
        source.properties.executed = f"{A_TEXT}:1-3"
        await pull.until_status("running")


async def test_gap_accepted_during_receiver_startup_starts_a_new_epoch_and_a_gtid_dump():
    """The session was planned before, and comes behind it in the log: nothing is asked for in the file that ends at the
    gap.
    """
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-9")
    async with pulling(source) as pull:
        await pull.until_whole(file)
        pull.node.is_holding = True
        gap = AcceptGap(gtids=GtidSet.parse(f"{A_TEXT}:3-5").encode())
        await pull.node.propose(encode_command(Command(accept_gap=gap)))
        source.end()
        await pull.until(lambda: pull.node.under_way == 2, "a session behind the gap")
        pull.node.is_holding = False
        pull.node.commit()
        await pull.until(lambda: pull.node.state.epoch == 2)
        await pull.until(lambda: len(source.requests) > 1, "a dump")
        assert [request.kind for request in source.requests[1:]] == ["gtid"]


# Semi-sync -------------------------------------------------------------------------------------


def asks_for_transactions(event: bytes) -> bool:
    """Each of `DDL` ends its transaction."""
    return event[4] == 2


def semi_sync_source(file: BinlogFile, **options) -> ScriptedSource:
    source = source_of(file, asks=asks_for_transactions, **options)
    source.properties.semi_sync = True
    return source


def acknowledged(source: ScriptedSource) -> tuple[str, int]:
    """What the dump that runs was told of last."""
    assert source.server is not None
    for replica in source.server.replicas():
        return replica.acknowledged_file, replica.acknowledged_position
    return "", 0


async def test_semi_sync_ack_is_sent_only_after_the_raft_commit():
    """The source waits as long as the entry does, and is then told the end of what is visible."""
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-3")
    async with pulling(source, semi_sync=True) as pull:
        await pull.until_whole(file)
        held = file.position
        await pull.until(lambda: acknowledged(source) == (file.name, held), "the first ones")
        assert source.requests[0].semi_sync
        pull.node.is_holding = True
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.under_way, "a proposal")
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert acknowledged(source) == (file.name, held)

        pull.node.is_holding = False
        pull.node.commit()
        await pull.until(lambda: acknowledged(source) == (file.name, file.position), "the last")
        status = pull.receiver.status()
        assert status.semi_sync_active and status.acknowledged_position == (file.name, file.position)
        await pull.until_whole(file)


@pytest.mark.parametrize(("name", "other"), [("", "second"), ("second", "")])
async def test_semi_sync_ack_metrics_are_counted_per_channel(name: str, other: str):
    """Whether the source is acknowledged, and how often, is not written over another channel's."""

    def counted(channel: str) -> list[float]:
        kind, labels = ("channel_receiver", {"channel": channel}) if channel else ("receiver", {})
        words = ("active", "asked_total", "acks_total")
        return [metrics.value(f"kingbus_{kind}_semi_sync_{word}", **labels) for word in words]

    before, others = counted(name), counted(other)
    source = semi_sync_source(one_file(), executed=f"{A_TEXT}:1-2")
    async with pulling(source, semi_sync=True, channel_name=name) as pull:
        await pull.until(lambda: counted(name)[2] > before[2], "an acknowledgement")
        assert counted(name)[0] == 1 and counted(name)[1] > before[1]
        for channel in (name, other):
            connections = MemoryConnections(channel_name=channel)
            shown = compute_status_variables(connections)["Rpl_semi_sync_replica_status"]
            assert shown == ("ON" if channel == name else "OFF")
    assert counted(name)[0] == 0
    assert counted(other) == others


async def test_an_already_stored_transaction_is_acknowledged_when_it_is_sent_again():
    """A source may wait for the transaction that a dead leader committed and did not tell of."""
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, semi_sync=True) as pull:
        await pull.until_whole(file)
        source.end()
        await pull.until(lambda: len(source.requests) >= 2, "a second session")
        assert source.requests[1].kind == "position"
        await pull.until(
            lambda: len(source.requests) == 2 and acknowledged(source)[1] == file.position, "what was sent again"
        )
        assert pull.node.state.executed == GtidSet.parse(f"{A_TEXT}:1-2")


async def test_a_stored_transaction_is_acknowledged_even_if_it_is_not_sent_again():
    """By set it is left out of the dump, and nothing asks: each session tells once by itself."""
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-2")
    source.asks = lambda event: False
    async with pulling(source, semi_sync=True) as pull:
        await pull.until_whole(file)
        source.end()
        await pull.until(
            lambda: len(source.requests) == 2 and acknowledged(source) == (file.name, file.position),
            "what nobody asked for",
        )


async def test_transactions_that_the_source_skips_are_acknowledged():
    """It may wait for these transactions, which the relay got elsewhere; but what came before them has to be applied
    first.
    """
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-3")
    source.asks = lambda event: False
    async with pulling(source, semi_sync=True) as pull:
        await pull.until_whole(file)
        held, pull.node.is_holding = file.position, True
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]], file.heartbeat(file.position + 500))
        await pull.until(lambda: pull.node.under_way, "a proposal")
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert acknowledged(source)[1] <= held
        pull.node.commit()
        await pull.until(lambda: acknowledged(source) == (file.name, file.position + 500))


async def test_no_semi_sync_ack_is_sent_for_a_transaction_whose_raft_proposal_was_lost():
    """Only the session that stored it tells of it, when the source has sent it again."""
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-3")
    acks = metrics.value("kingbus_receiver_semi_sync_acks_total")
    async with pulling(source, semi_sync=True) as pull:
        held = file.position
        await pull.until(lambda: acknowledged(source) == (file.name, held))
        await pull.until(lambda: metrics.value("kingbus_receiver_semi_sync_acks_total") > acks)
        pull.node.is_holding = True
        file.transaction(A, 3, DDL)
        source.send(*[e.event for e in file.events[-2:]])
        await pull.until(lambda: pull.node.under_way, "a proposal")
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert acknowledged(source) == (file.name, held)
        pull.node.is_holding = False
        pull.node.lose()
        await pull.until(lambda: acknowledged(source) == (file.name, file.position), "at last")
        await pull.until_whole(file)


async def test_the_receiver_runs_without_semi_sync_if_the_source_lacks_it():
    """It answers 1193, as a source without the plugin: the stream is a plain one, and is taken."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, semi_sync=True) as pull:
        await pull.until_whole(file)
        await pull.until_status("running")
        assert not source.requests[0].semi_sync
        assert not pull.receiver.status().semi_sync_active
        assert acknowledged(source) == ("", 0)


async def test_source_with_semi_sync_disabled_is_reported_as_not_waiting_for_the_relay(monkeypatch):
    """As after a restart that has forgotten the setting: it sends semi-sync's form all the same."""
    name = "rpl_semi_sync_source_enabled"
    monkeypatch.setitem(SYSTEM_VARIABLE_DEFINITIONS, name, replace(SYSTEM_VARIABLE_DEFINITIONS[name], value="OFF"))
    file = one_file()
    source = semi_sync_source(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, semi_sync=True) as pull:
        await pull.until(lambda: acknowledged(source) == (file.name, file.position))
        await pull.until_status("running")
        assert not pull.receiver.status().semi_sync_active


async def test_receiver_starts_using_semi_sync_once_the_source_installs_the_plugin(monkeypatch):
    """A dump that began without it is no replica for which the source could wait."""
    monkeypatch.setattr(source_watch, "ASK_SECONDS", 0.05)
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    with monkeypatch.context() as without:
        for name in ("rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled"):
            without.delitem(SYSTEM_VARIABLE_DEFINITIONS, name)
        async with pulling(source, semi_sync=True) as pull:
            await pull.until_whole(file)
            assert not source.requests[0].semi_sync
            without.undo()
            source.properties.semi_sync, source.asks = True, asks_for_transactions
            await pull.until(lambda: acknowledged(source) == (file.name, file.position))
            assert len(source.requests) == 2


async def test_receiver_requests_semi_sync_only_when_configured():
    """Though the source has it."""
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    source.properties.semi_sync = True
    async with pulling(source) as pull:
        await pull.until_whole(file)
        assert not source.requests[0].semi_sync
