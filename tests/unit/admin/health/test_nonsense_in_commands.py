"""No decision of a command or of the journal depends on a sentence.

Most tests take a real reply in three forms: as it is sent, with nonsense for its sentences, and as an older release
sends it, which is without the field that decides.
"""

import json
import threading
import time
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
import trio

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.common.views import describe_problems
from kingbus.admin.health import first_screen
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.finding import build_finding
from kingbus.admin.health.site import summarize_channels
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.journal import observations
from kingbus.admin.journal.change_detector import OVER
from kingbus.admin.journal.endings import Evidence
from kingbus.archive.commands.verify import DirectArchiveVerifier, verify_all_archived_files
from kingbus.archive.node.routes import describe_archive_status
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.failover.adoption.probe import RelayLoginError
from kingbus.failover.commands.guard import _connect_when_relay_is_up
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.failover.readiness.server_rules import _find_server_setting_problems
from kingbus.failover.rejoin.runner import advise_on_replica_config_file
from kingbus.failover.shared.relay_accounts import GrantNote, list_further_warnings
from kingbus.failover.shared.setup_site import UnguardedSiteNote
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import reserved_connection
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.survey import SourceConfigurationReport
from kingbus.recover.plan.filter_survey import _FilterPredictionBuilder
from kingbus.recover.run.copy_back import list_copy_back_warnings
from kingbus.relay.source.advice import check_source_settings
from kingbus.setup.apply.rehearsal import choose_login_hint
from tests.support.archive.files import archived
from tests.support.changes import query
from tests.support.health.sites import DB1, failover, guarded, problem
from tests.support.source.server_info import source_info

NONSENSE = "blurb"
SENTENCES = {"text", "action", "step", "error", "problem", "message"}
MARIADB = ReplicationSqlDialect.from_version_string("10.11.19-MariaDB")


def as_sent(message):
    return dict(message)


def as_nonsense(message):
    return {key: value and NONSENSE if key in SENTENCES else value for key, value in dict(message).items()}


each_form = pytest.mark.parametrize("send", [as_sent, as_nonsense])


def test_skipped_triggers_and_foreign_keys_are_told_from_other_definitions():
    builder = _FilterPredictionBuilder(TablePatterns.from_patterns(["shop.orders"]), GtidSet())
    for sql in (
        "CREATE VIEW shop.totals AS SELECT 1",
        "DROP TRIGGER shop.stamp",
        "ALTER TABLE shop.orders ADD FOREIGN KEY (customer) REFERENCES shop.customers (id)",
    ):
        header = bytes(4) + bytes([EventType.QUERY]) + bytes(14)
        builder._predict_filter_on_statement("gtid", header + query(sql), "8.4.6")
    found = builder.found
    assert "view shop.totals" in found.skipped_definition_changes
    assert "trigger shop.stamp" in found.table_definitions
    assert "view shop.totals" not in found.table_definitions


@pytest.mark.parametrize("told", [[], [NONSENSE]])
def test_the_warning_of_lost_triggers_follows_the_list_in_the_reply(told):
    restored = SimpleNamespace(
        list_tables_with_float_columns=set, list_system_versioned_tables=set, list_foreign_keys=list
    )
    warnings = list_copy_back_warnings([], restored, only=[], unapplied=told, renamed={})
    assert [f"lacks the changes of {NONSENSE}." in each for each in warnings] == [True] * len(told)


@each_form
@pytest.mark.parametrize("is_foreign", [False, True])
async def test_another_clusters_archive_is_told_from_a_store_that_fails(send, is_foreign, autojump_clock):
    node, _ = archived()
    if is_foreign:
        node.store.objects["files/binlog.000001"] = b"something else"
    else:
        node.store.calls_left = 0
    with trio.move_on_after(10):
        await node.archiver.run()
    reply = send(describe_archive_status(node.archiver))
    assert reply["error"]
    assert reply["has_conflict"] is is_foreign


@each_form
async def test_only_a_missing_archived_file_is_left_unread(send):
    node, _ = archived(5)
    await node.archive_all()
    del node.store.objects["files/binlog.000001"], node.store.objects["catalogue/0000000003-binlog.000003.json"]
    archive, read = DirectArchiveVerifier(node.store), []
    listed = archive.files()
    listed["faults"] = [*map(send, listed["faults"])]
    found = verify_all_archived_files(SimpleNamespace(files=lambda: listed, check=lambda name, _: read.append(name)))
    assert read == ["binlog.000002", "binlog.000004"]
    assert [list(each) for each in found["faults"]] == [["file", "problem"]] * 2


@each_form
@pytest.mark.parametrize(("account", "count"), [("relay@%", 1), ("relay@elsewhere", 2)])
def test_only_the_lockout_warning_with_a_notes_statements_is_left_out(send, account, count):
    problems = [
        reserved_connection.max_connections_lockout_problem(DB1, Grants(account="relay@%"), MARIADB),
        reserved_connection.build_thread_pool_lockout_warning(DB1),
    ]
    note = GrantNote(NONSENSE)
    note.statements = "; ".join(reserved_connection.build_reserved_connection_grants(account, MARIADB))
    status = {"problems": [*map(send, describe_problems(problems))]}
    assert len(list_further_warnings(status, [note])) == count
    assert len(list_further_warnings(status, [NONSENSE])) == 2


def test_a_note_that_guards_answer_is_marked_by_its_type():
    (note,) = advise_on_replica_config_file(SimpleNamespace(dialect=MARIADB, address=DB1))
    assert isinstance(note, UnguardedSiteNote)


@pytest.mark.parametrize(
    ("failure", "advice"), [("(error 2026)", "a certificate"), ("(error 1045)", "open that"), ("", "open that")]
)
def test_setup_chooses_its_advice_for_a_failed_login_by_the_errors_type(failure, advice):
    error = RelayLoginError(DB1, [failure])
    error.hint = NONSENSE
    assert advice in choose_login_hint(error)
    assert choose_login_hint(KingbusError(NONSENSE, hint="see --listener")) == "see --listener"


def test_the_reason_for_a_recommended_setting_is_not_cut_from_its_hint():
    survey = SourceConfigurationReport(info=source_info(), variables={"binlog_row_metadata": "MINIMAL"}, tls_version="")
    checks = check_source_settings(survey, clock=0)
    checks = [replace(each, hint=NONSENSE) for each in checks if each.name == "binlog_row_metadata"]
    found = ServerInspection(server_state=SimpleNamespace(lax_flushing=()), checks=checks)
    assert [each.text for each in _find_server_setting_problems(found, is_source=True)] == [
        "binlog_row_metadata is MINIMAL: With FULL, an undo can match the logged columns by name after an ALTER TABLE"
    ]


@pytest.mark.parametrize(
    ("body", "token", "outcome"),
    [
        ({"message": NONSENSE, "code": "wrong-login"}, "guard:password", InterruptedError),
        pytest.param({"message": NONSENSE}, "guard:password", InterruptedError, id="0.9.0 sends no code"),
        ({"message": NONSENSE}, "a-token-that-is-long-enough", AdminApiError),
    ],
)
def test_a_guard_waits_only_if_an_account_was_refused(body, token, outcome, tmp_path):
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text(token)

    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(401)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def stop_at_the_wait(line):
        assert "waiting for the guard's account" in line
        raise InterruptedError

    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            with pytest.raises(outcome):
                _connect_when_relay_is_up(None, f"http://127.0.0.1:{server.server_port}", file, stop_at_the_wait)
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("told", "is_shortened"),
    [
        ({}, True),
        ({"is_guarded": False}, False),
        ({"obstacle_kind": "guards-unknown", "guards_unknown": NONSENSE}, False),
        ({"candidate": DB1}, False),
    ],
)
def test_only_a_known_obstacle_of_expected_guards_is_shortened(healthy, told, is_shortened):
    readiness = failover(candidate=None, obstacle=NONSENSE) | told
    report = guarded(healthy, failover=readiness, problems=[problem("failover-unready", DB1)])
    above = [build_finding("failover-unready", Subject(SubjectKind.SOURCE, DB1), NONSENSE)]
    (site,) = summarize_channels(report, find_problems(report, time.time()), time.time())
    site["successor"]["text"] = NONSENSE
    lines = first_screen.format_channel_summary(report, site, above)
    assert any(line.endswith("see above") for line in lines) is is_shortened


@pytest.mark.parametrize("plural", ["", NONSENSE])
@pytest.mark.parametrize(("away", "state"), [("c:1", ""), ("d:1", OVER)])
def test_a_warning_stays_open_while_its_replica_is_away(healthy, plural, away, state):
    found = build_finding("replica-slow", Subject(SubjectKind.REPLICA, "c:1"), NONSENSE, text=NONSENSE, plural=plural)
    (warning,) = observations.problems([found])
    assert Evidence(report=healthy, findings=[], is_settled=True, steady={""}, away=[away]).judge(warning) == state
