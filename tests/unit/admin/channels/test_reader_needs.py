"""Which of a source's settings are problems for which readers."""

import struct

import pytest

from kingbus.admin.channels.reader_needs import KnownConnector, SourceLogging, judge_source, list_known_connectors
from kingbus.admin.users.source_logins import LoginRecord
from kingbus.base.pb.command_pb2 import User
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.event_types import EventType
from kingbus.relay.log.event_forms import EventForm, changes_application_rows
from kingbus.relay.replicas.proxy.source_access import LoginOutcome
from kingbus.relay.state.retention import ConnectorDump, OldestBinlogNeededByReplica

PLAIN = KnownConnector(name="r", user="cdc", accounts=[User(name="cdc")])
UNPACKED = KnownConnector(name="r", user="all", accounts=[User(name="all", tables=["*.*"])])


def judge(*connectors, version="8.4.0", **facts):
    return list(judge_source(SourceLogging(address="db:1", version=version, **facts), connectors, ""))


@pytest.mark.parametrize(
    ("name", "value", "code"),
    [
        ("binlog_format", "MIXED", "source-logs-statements"),
        ("binlog_row_image", "NOBLOB", "source-row-image"),
        ("binlog_row_value_options", "PARTIAL_JSON", "source-partial-json"),
        ("binlog_transaction_compression", "ON", "source-compresses"),
    ],
)
def test_a_setting_for_connectors_is_a_problem_only_with_one(name, value, code):
    assert not judge(variables={name: value})
    assert [each.code for each in judge(PLAIN, variables={name: value})] == [code]
    assert bool(judge(UNPACKED, variables={name: value})) == (code != "source-compresses")
    (managed,) = judge(PLAIN, variables={name: value}, is_managed=True)
    assert "SET " not in managed.advice


def test_compressed_events_are_one_problem_that_names_the_flavors_variable():
    (found,) = judge(PLAIN, UNPACKED, version="10.11.6-MariaDB", recent_forms={EventForm.COMPRESSED})
    assert "log_bin_compress" in found.text
    assert found.action == "kingbus user set cdc --tables '*.*'"


def test_an_old_group_that_cannot_have_checksums_is_not_told_to():
    assert judge(has_checksums=False, is_in_group=True)
    assert not judge(has_checksums=False, is_in_group=True, version="5.7.44")


def test_servers_and_mysqlbinlog_are_no_connectors():
    dumps = None, ConnectorDump(id=1, user="backup"), ConnectorDump(id=2, user="cdc", needs_rows=True)
    readers = [OldestBinlogNeededByReplica(replica="r", index=1, seen_seconds_ago=9, last_dump=each) for each in dumps]
    assert list_known_connectors(readers, PLAIN.accounts, 0) == [PLAIN]
    assert not list_known_connectors(readers, PLAIN.accounts, 1)


@pytest.mark.parametrize(
    ("text", "changes"),
    [
        (b"UPDATE t SET a = 1", True),
        (b"DELETE FROM t WHERE a = 1", True),
        (b"ALTER TABLE t ADD b INT", False),
        (b"DELETE FROM `shop`.`in_memory`", False),
        (b"INSERT INTO mysql.rds_heartbeat2(id, value) values (1, 2) ON DUPLICATE KEY UPDATE value = 2", False),
        (b"REPLACE INTO percona.checksums (db, tbl, chunk, this_cnt) SELECT 'a', 'b', 1, COUNT(*) FROM t", False),
    ],
)
def test_bookkeeping_is_no_sign_of_logged_statements(text, changes):
    event = build_event(EventType.QUERY, struct.pack("<8xB2xH", 4, 0) + b"shop\0" + text, server_id=1, crc=False)
    assert changes_application_rows(bytes(event)) == changes


def test_a_wrong_password_is_tried_ever_more_rarely():
    record, pauses = LoginRecord(), []
    for outcome in (*[LoginOutcome("denied", is_password_wrong=True)] * 4, LoginOutcome(), LoginOutcome("locked")):
        record.note(outcome, 0)
        pauses.append(record.due_at)
    assert pauses == [3600, 6 * 3600, 86400, 86400, 300, 60]
