"""Decisions before a session: fit or not, which epoch, which dump command."""

import dataclasses

import numpy as np
import pytest

from kingbus.base.pb.command_pb2 import (
    Command,
    EventBatch,
    FileStart,
    LastTransaction,
    ReceiverSession,
    ServerConfig,
    SourceConfig,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.resume import ResumePoint
from kingbus.mysql.protocol import constants
from kingbus.mysql.servers.group import ReplicationGroup
from kingbus.mysql.servers.server_info import compute_binlog_expiry_seconds, parse_gtid_owned, source_setting_warnings
from kingbus.mysql.servers.wire.commands import (
    build_dump_command,
    build_register_replica_body,
    clamp_resume_point_to_4gib,
    mariadb_start_gtid_position,
    to_gtid_resume_point,
)
from kingbus.relay.source.session_plan import (
    address_to_report_to_source,
    choose_start_binlog_file,
    defer_change_to_gtids,
    describe_invalid_source_config,
    describe_source_flavor_mismatch,
    explain_impossible_mode_change,
    get_requested_mode,
    plan_replication_session,
    start_set,
)
from kingbus.relay.state.relay_state import RelayState
from tests.support.decisions import as_source
from tests.support.events import BinlogFile, packets_of
from tests.support.source.server_info import OTHER, UUID, gtids, mariadb_info, source_info


def config(**changed):
    return SourceConfig(**{"addresses": ["db:3306"], "mode": "gtid", "flavor": "mysql", **changed})


def unfit_source(told, *, flavor="mysql", **more):
    decision = as_source(told, flavor=flavor, **more)
    assert decision.code in {"unfit", "source"}
    return decision.text.removeprefix("db:3306: ")


def misfit(told, executed, *, known):
    """Why the sets do not fit; None if they do."""
    decision = as_source(told, executed, known=known)
    return None if decision.allows_replication else decision.text


def point(**changed):
    values = {
        "channel": 0,
        "epoch": 1,
        "session": 1,
        "by_position": True,
        "file_name": "binlog.000007",
        "position": 2500,
        "executed": gtids(f"{UUID}:1-15"),
        "file_created": 1,
        "file_start": None,
        "last_transaction": LastTransaction(start_position=2305, end_position=2500),
        "dump_position": 2305,
    }
    return ResumePoint(**{**values, **changed})


def test_dump_command_bytes_match_those_captured_from_real_replicas():
    """The captured command by position, and the captured empty set of the other form."""
    assert build_dump_command(point(), server_id=71) == (
        constants.Command.BINLOG_DUMP,
        bytes.fromhex("01090000 0200 47000000") + b"binlog.000007",
    )
    first = point(by_position=False, executed=GtidSet())
    assert build_dump_command(first, server_id=71) == (
        constants.Command.BINLOG_DUMP_GTID,
        bytes.fromhex("0200 47000000 00000000 0400000000000000 08000000 0000000000000000"),
    )


def test_position_past_4_gib_is_requested_with_com_binlog_dump_gtid():
    """File name, whole position, and an empty set, so that nothing is skipped."""
    command, body = build_dump_command(point(dump_position=(1 << 32) + 5), server_id=71)

    assert command == constants.Command.BINLOG_DUMP_GTID
    assert body[6:10] == (13).to_bytes(4, "little") and body[10:23] == b"binlog.000007"
    assert int.from_bytes(body[23:31], "little") == (1 << 32) + 5
    assert body[31:] == (8).to_bytes(4, "little") + bytes(8)
    assert build_dump_command(point(dump_position=0xFFFFFFFF), server_id=1)[0] == constants.Command.BINLOG_DUMP


def test_mysql_5_6_dump_restarts_at_the_file_start_if_the_position_is_past_4_gib():
    """It cannot begin past 4 GiB in either form; others, and nearer positions, stay as they are."""
    far = point(dump_position=1 << 32)

    assert clamp_resume_point_to_4gib(far, "5.6.24-log").dump_position == 4
    assert (
        build_dump_command(clamp_resume_point_to_4gib(far, "5.6.24-log"), server_id=1)[0]
        == constants.Command.BINLOG_DUMP
    )
    assert clamp_resume_point_to_4gib(far, "5.7.44-log") is far and clamp_resume_point_to_4gib(far, "9.7.4") is far
    assert clamp_resume_point_to_4gib(point(), "5.6.24-log").dump_position == 2305
    first = point(by_position=False, dump_position=4)
    assert clamp_resume_point_to_4gib(first, "5.6.24-log") is first


def test_dump_request_by_gtid_set_has_an_empty_file_name_and_the_full_gtid_set():
    """The same point by GTID set names no file and the whole set."""
    command, body = build_dump_command(to_gtid_resume_point(point()), server_id=71)

    assert command == constants.Command.BINLOG_DUMP_GTID
    assert body[6:10] == bytes(4)
    assert body.endswith(gtids(f"{UUID}:1-15").encode())


def test_accepting_a_gtid_gap_starts_a_new_binlog_epoch_on_the_same_source():
    """So that it is asked by set, and nothing joins the file before the gap."""
    state = RelayState()
    known = ReceiverSession(epoch=1, source_uuid=UUID)
    assert state.apply(1, Command(receiver_session=known)).is_accepted
    state.executed = gtids(f"{UUID}:1-4")
    assert plan_replication_session(state, config(), source_info(), new_epoch=False).epoch == 1
    state.accepted_gap = gtids(f"{UUID}:2")
    assert plan_replication_session(state, config(), source_info(), new_epoch=False).epoch == 2


def test_com_register_slave_bytes_match_those_captured_from_a_real_replica():
    """The captured bytes of COM_REGISTER_SLAVE."""
    wanted = bytes.fromhex("47000000 08") + b"rep-host" + bytes.fromhex("0000 2f81 00000000 00000000")
    assert build_register_replica_body(server_id=71, host="rep-host", port=33071) == wanted


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        ({}, ""),
        ({"flavor": ""}, ""),
        ({"flavor": "mariadb"}, ""),
        ({"flavor": "oracle"}, "oracle"),
        ({"semi_sync": True}, ""),
        ({"mode": "position"}, ""),
        ({"mode": "file"}, "neither gtid nor position"),
        ({"mode": "position", "start_from": "now"}, ""),
        ({"mode": "position", "start_from": "bin.000007"}, ""),
        ({"mode": "position", "start_from": f"{UUID}:1-5"}, "not the name of a binary log file"),
        ({"mode": "position", "start_from": "../bin.000007"}, "not the name"),
        ({"start_from": "bin.000007"}, "start-from"),
        ({"compression": "zstd"}, ""),
        ({"compression": "zstd", "semi_sync": True}, "over a compressed connection is not avail"),
        ({"compression": "lz4"}, "neither zlib nor zstd"),
        ({"addresses": []}, "address"),
        ({"start_from": "now"}, ""),
        ({"start_from": f"{UUID}:1-5"}, ""),
        ({"start_from": "yesterday"}, "start-from"),
        ({"start_from": "0-1-5"}, "0-1-5 is no GTID set of a mysql source"),
        ({"start_from": "0-1-5", "flavor": "mariadb"}, ""),
        ({"start_from": "0-1-5", "flavor": ""}, ""),
        ({"start_from": f"{UUID}:1-5", "flavor": "mariadb"}, "no GTID set of a mariadb source"),
    ],
)
def test_unsupported_source_settings_are_refused_with_a_reason(changed, words):
    """Each setting that would do nothing is refused in one sentence."""
    reason = describe_invalid_source_config(config(**changed))
    assert words in reason and bool(reason) == bool(words), reason


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        ({}, ""),
        ({"version": "10.11.19-MariaDB-log"}, "mariadb server (10.11.19-MariaDB-log), and a mysql"),
        ({"has_binlog": False}, "no binary log"),
        ({"binlog_engine": "innodb"}, "binlog_storage_engine=innodb"),
        ({"gtid_mode": "ON_PERMISSIVE"}, "gtid_mode=ON_PERMISSIVE"),
        ({"server_uuid": OTHER.upper()}, "own server uuid"),
        ({"server_uuid": ""}, "no server uuid"),
        ({"server_id": 99}, "equal server ids"),
    ],
)
def test_unsuitable_source_is_refused_with_the_offending_setting_named(changed, words):
    """gtid_mode, binary log, flavor and identities are looked at before anything else."""
    reason = unfit_source(source_info(**changed), own_id=99, own_uuid=OTHER)
    assert words in reason and bool(reason) == bool(words), reason


@pytest.mark.parametrize("gtid_mode", ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON", ""])
def test_position_mode_accepts_any_gtid_mode(gtid_mode):
    """Sources go from one to the other while they run; what else must be fit still must."""
    known = source_info(gtid_mode=gtid_mode)
    assert unfit_source(known, own_id=99, own_uuid=OTHER, mode="position") == ""
    without = dataclasses.replace(known, has_binlog=False)
    assert "no binary log" in unfit_source(without, own_id=99, own_uuid=OTHER, mode="position")


def begun(mode):
    """The state of a relay that holds a file, begun in that mode."""
    state = RelayState()
    session = ReceiverSession(epoch=1, source_uuid=UUID, mode=mode)
    assert state.apply(1, Command(receiver_session=session)).is_accepted
    file = BinlogFile("bin.000001").begin()
    start = FileStart(created=file.created, server_version=file.version, checksum_algorithm=1)
    packets = packets_of([each.event for each in file.events])
    lengths = [0, *(len(each) for each in packets)][: len(packets)]
    batch = EventBatch(
        session=1,
        epoch=1,
        file_name=file.name,
        start_position=4,
        end_position=file.position,
        packet_offsets=np.cumsum(lengths).astype("<u4").tobytes(),
        visible_packets=len(packets),
        visible_position=file.position,
        file_start=start,
    )
    changes = state.apply(2, Command(event_batch=batch))
    assert changes.is_accepted, changes.reason
    return state


def test_file_position_replication_resumes_only_from_the_same_server():
    """Sets are not compared; another server is refused, and so is a change from GTIDs to positions."""
    wanted = config(mode="position")
    strange = source_info(gtid_executed=gtids(f"{OTHER}:1"), gtid_purged=gtids(f"{OTHER}:1"))
    assert plan_replication_session(RelayState(), wanted, strange, new_epoch=False).epoch == 1
    assert plan_replication_session(begun("position"), wanted, strange, new_epoch=False).epoch == 1
    other = dataclasses.replace(strange, server_uuid=OTHER)
    last = begun("position").source
    assert as_source(strange, GtidSet(), known=last, mode="position").allows_replication
    assert as_source(other, GtidSet(), known=last, mode="position").code == "other-server"
    for first in ("gtid", ""):
        assert "started in mode gtid and cannot continue in mode p" in explain_impossible_mode_change(
            begun(first), wanted
        )


def test_change_to_gtid_mode_is_stored_as_a_wish():
    state, wanted = begun("position"), config(mode="")
    assert explain_impossible_mode_change(state, wanted) == ""
    deferred = defer_change_to_gtids(state, wanted)
    assert (deferred.mode, get_requested_mode(deferred)) == ("position", "gtid")
    assert defer_change_to_gtids(state, deferred) is deferred
    assert defer_change_to_gtids(begun("gtid"), wanted) is wanted
    state.source.flavor = "mariadb"
    assert "started in mode position and cannot continue in mode g" in explain_impossible_mode_change(state, wanted)


def test_position_mode_never_requests_a_dump_by_gtid_set():
    """An empty relay names a file or none; past 4 GiB the file is read again from its beginning."""
    empty = point(by_position=False, file_name="", gtid_mode=False)
    for first_file in ("", "bin.000004"):
        command, body = build_dump_command(empty, server_id=71, first_file=first_file)
        assert (command, body[:4]) == (constants.Command.BINLOG_DUMP, (4).to_bytes(4, "little"))
        assert body[10:] == first_file.encode()
    far = point(gtid_mode=False, dump_position=(1 << 32) + 5, position=(1 << 32) + 99)
    assert clamp_resume_point_to_4gib(far, "9.7.4").dump_position == 4
    assert build_dump_command(clamp_resume_point_to_4gib(far, "9.7.4"), server_id=1)[0] == constants.Command.BINLOG_DUMP


class Files:
    """A source that is asked for its files."""

    def __init__(self, *, begins_empty=False):
        self.is_empty = begins_empty

    async def newest_binlog_end(self):
        return "bin.000009", 157

    async def is_oldest_binlog_empty(self):
        return self.is_empty


async def test_start_from_option_selects_the_oldest_current_or_a_named_binlog():
    """At the oldest file, at the one that is written now, or at one that is named."""

    def by_position(**settings):
        return choose_start_binlog_file(config(mode="position", **settings), Files())

    assert await by_position() == ""
    assert await by_position(start_from="earliest") == ""
    assert await by_position(start_from="now") == "bin.000009"
    assert await by_position(start_from="bin.000004") == "bin.000004"


async def test_empty_relay_requests_a_gtid_dump_unless_that_would_skip_the_first_binlog():
    """By set; at the oldest file only if a dump by set would leave that out."""
    new = Files(begins_empty=True)
    assert await choose_start_binlog_file(config(), Files()) is None
    assert await choose_start_binlog_file(config(), new) == ""
    assert await choose_start_binlog_file(config(start_from="earliest"), new) == ""
    assert await choose_start_binlog_file(config(start_from="now"), new) is None
    empty = point(by_position=False, file_name="", executed=GtidSet())
    assert build_dump_command(empty, server_id=71, first_file="")[0] == constants.Command.BINLOG_DUMP


def test_the_sources_flavor_must_match_the_configuration_and_the_log():
    """One error names both, in either direction."""
    reason = unfit_source(source_info(), own_id=99, own_uuid=OTHER, flavor="mariadb")
    assert reason == "the source is a mysql server (9.7.4), and a mariadb source is configured"
    assert (
        describe_source_flavor_mismatch("", config())
        == describe_source_flavor_mismatch("mysql", config(flavor=""))
        == ""
    )
    assert describe_source_flavor_mismatch("mariadb", config(flavor="mariadb")) == ""
    assert describe_source_flavor_mismatch("mariadb", config(flavor="")) == ""
    assert "a mariadb source is" in unfit_source(source_info(), flavor="", start_from="0-1-5")
    reason = describe_source_flavor_mismatch("mariadb", config())
    assert "relays a mariadb source and cannot continue with a mysql source" in reason
    assert "relays a mysql source" in describe_source_flavor_mismatch("mysql", config(flavor="mariadb"))


@pytest.mark.parametrize(
    ("has", "words"),
    [
        ("0-1-40", ""),
        ("0-2-120", ""),
        ("0-1-90,5-1-7", ""),
        ("0-1-30,0-2-31..60", ""),  # the last of the domain counts, whoever wrote it
        ("", "purged transactions up to GTID position 0-1-40, which the relay lacks: it has up to nothing"),
        ("0-1-39", "it has up to 0-1-39"),
        ("0-2-121", "the source lacks: 0-2-121..121"),
        ("0-1-50,7-1-1", ""),  # the source knows nothing of this domain
        ("0-3-60", "in place of some that the relay has: 0-3-60"),
    ],
)
def test_mariadb_positions_are_compared_per_domain(has, words):
    """Behind what was purged, and at a GTID that the source knows."""
    error = misfit(mariadb_info(), gtids(has), known=None)
    assert words in str(error) and (error is not None) == bool(words), error


def test_mariadb_source_lacking_all_of_the_relays_gtid_domains_is_refused():
    """As one that was emptied, or restored from elsewhere: it may yet write everything anew."""
    for executed in ("", "5-1-7"):
        emptied = mariadb_info(gtid_executed=gtids(executed), gtid_purged=GtidSet())
        error = misfit(emptied, gtids("0-1-50,7-1-1"), known=None)
        assert "the source lacks: 0-1-50,7-1-1" in str(error)


def test_mariadb_source_is_always_asked_for_binlogs_with_com_binlog_dump():
    """By position as MySQL; by GTID without a file, the position being told before."""
    by_file = point(position=2500, dump_position=2305)
    assert mariadb_start_gtid_position(by_file) is None
    assert build_dump_command(by_file, server_id=71, flavor="mariadb") == build_dump_command(by_file, server_id=71)
    by_set = point(by_position=False, executed=gtids("0-1-7,0-2-8..9,3-1-4"))
    assert mariadb_start_gtid_position(by_set) == "0-2-9,3-1-4"
    command, body = build_dump_command(by_set, server_id=71, flavor="mariadb")
    assert (command, body) == (0x12, bytes.fromhex("04000000 0200 47000000"))
    far = clamp_resume_point_to_4gib(point(dump_position=1 << 32), "11.4.2-MariaDB", "mariadb")
    assert far.dump_position == 4


LISTENERS = {
    1: ("10.0.0.1:3306", True),
    2: ("10.0.0.2:3307", True),
    3: ("0.0.0.0:3308", True),
    4: ("127.0.0.1:3309", True),
    5: ("10.0.0.5:3306", False),
}


@pytest.mark.parametrize(
    ("members", "source", "told"),
    [
        ((1, 2), "10.0.0.9:3306", ("10.0.0.1", 3306)),
        ((3,), "10.0.0.9:3306", ("here", 3308)),
        ((4,), "127.0.0.1:3306", ("127.0.0.1", 3309)),
        ((4,), "10.0.0.9:3306", ("here", 0)),  # it would lead a tool there to itself
        ((5,), "10.0.0.9:3306", ("here", 0)),
        ((5, 2), "10.0.0.9:3306", ("10.0.0.2", 3307)),
        ((), "10.0.0.9:3306", ("here", 0)),
    ],
)
def test_relay_registers_its_own_listener_address_with_the_source_if_it_has_one(members, source, told):
    """This member's listener first; all members are the same to a replica."""
    servers = {
        number: ServerConfig(member_id=number, address=address, started=started)
        for number, (address, started) in LISTENERS.items()
        if number in members
    }
    own = members[0] if members else 1
    assert address_to_report_to_source(servers, own, hostname="here", source=source) == told
    if 3 in members:
        assert address_to_report_to_source(servers, 1, hostname="here", source=source) == ("here", 0)


def test_a_source_that_does_not_log_replicated_changes_causes_a_warning():
    """By the option's name, as the server has it."""
    assert source_setting_warnings(source_info()) == ()
    (warning,) = source_setting_warnings(source_info(unlogged="log_slave_updates"))
    assert "log_slave_updates=OFF" in warning
    lost = source_info(unlogged="log_slave_updates", gtid_purged=gtids(f"{UUID}:1-9"))
    assert "log_slave_updates=OFF" in str(misfit(lost, gtids(f"{UUID}:1-5"), known=None))


def test_incompatible_gtid_sets_are_named_in_the_error():
    """What the source purged and the relay lacks; what the relay has and the source lacks."""
    assert misfit(source_info(), gtids(f"{UUID}:1-5"), known=None) is None
    assert misfit(source_info(), gtids(f"{UUID}:1-9"), known=None) is None
    assert f"relay lacks: {UUID}:2" in str(misfit(source_info(), gtids(f"{UUID}:1:3-5"), known=None))
    extra = misfit(source_info(), gtids(f"{UUID}:1-12,{OTHER}:4"), known=None)
    assert f"source lacks: {UUID}:10-12,{OTHER}:4" in str(extra)


def test_transactions_awaiting_semi_sync_are_not_errant():
    """With AFTER_SYNC it has in its binary log, and does not count as executed, what the relay got and has yet to
    acknowledge. Of another server it counts only what is executed.
    """
    waits = source_info(gtid_owned=gtids(f"{UUID}:10"))
    present, other = ReceiverSession(source_uuid=UUID.upper()), ReceiverSession(source_uuid=OTHER)
    assert misfit(waits, gtids(f"{UUID}:1-10"), known=present) is None
    beyond = misfit(waits, gtids(f"{UUID}:1-11"), known=present)
    assert beyond.endswith(f": {UUID}:11")
    for known in (other, None):
        assert f"source lacks: {UUID}:10" in str(misfit(waits, gtids(f"{UUID}:1-10"), known=known))
    member = source_info(gtid_owned=gtids(f"{UUID}:10"), group=ReplicationGroup(members=("a:1",), role="primary"))
    assert misfit(member, gtids(f"{UUID}:1-10"), known=other) is None, "the group has agreed on it"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ""),
        (f"{UUID}:56#9", f"{UUID}:56"),
        (f"{UUID}:56#9#11:58#7,\n{OTHER}:3#12", f"{UUID}:56:58,{OTHER}:3"),
        (f"{UUID}:red:5#8", f"{UUID}:red:5"),
        ("what a later version may say", ""),
    ],
)
def test_gtid_owned_is_parsed_without_its_thread_ids(text, expected):
    """Whatever cannot be read says nothing."""
    assert parse_gtid_owned(text) == gtids(expected)


def test_start_from_option_determines_the_initial_gtid_set():
    """earliest: behind what is purged; now: behind everything; or behind a set."""
    assert start_set(config(), source_info()) == gtids(f"{UUID}:1-2")
    assert start_set(config(start_from="earliest"), source_info()) == gtids(f"{UUID}:1-2")
    assert start_set(config(start_from="now"), source_info()) == gtids(f"{UUID}:1-9")
    assert start_set(config(start_from=f"{UUID}:1-4"), source_info()) == gtids(f"{UUID}:1-4")
    assert as_source(source_info(), start_from=f"{UUID}:1").code == "gap"


def test_binlog_epoch_counter_increases_when_the_source_server_changes():
    """The same uuid keeps it; another uuid, or another file under a held name, raises it."""
    state = RelayState()
    plan = plan_replication_session(state, config(), source_info(), new_epoch=False)
    assert (plan.epoch, plan.start_set) == (1, gtids(f"{UUID}:1-2"))
    session = ReceiverSession(epoch=1, source_uuid=UUID, start_set=plan.start_set.encode())
    assert state.apply(1, Command(receiver_session=session)).is_accepted

    assert plan_replication_session(state, config(), source_info(), new_epoch=False).epoch == 1
    assert plan_replication_session(state, config(), source_info(), new_epoch=True).epoch == 2
    other = dataclasses.replace(source_info(), server_uuid=OTHER)
    assert plan_replication_session(state, config(), other, new_epoch=False).epoch == 2
    upper = dataclasses.replace(source_info(), server_uuid=UUID.upper())
    assert plan_replication_session(state, config(), upper, new_epoch=False).epoch == 1


@pytest.mark.parametrize(
    ("told", "seconds"),
    [
        ({"binlog_expire_logs_seconds": "3600", "expire_logs_days": "0"}, 3600),
        ({"binlog_expire_logs_seconds": "0", "expire_logs_days": "10"}, 864000),
        ({"expire_logs_days": "0.500000"}, 43200),
        ({"binlog_expire_logs_seconds": "3600", "binlog_expire_logs_auto_purge": "OFF"}, 0),
        ({"binlog_expire_logs_seconds": "0"}, 0),
        ({"expire_logs_days": "never"}, 0),
        ({}, 0),
    ],
)
def test_binlog_retention_is_read_from_the_variables_of_every_server_version(told, seconds):
    """As servers of all versions tell it."""
    assert compute_binlog_expiry_seconds(told) == seconds
