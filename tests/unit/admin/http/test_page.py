"""What the page at `/` is told: the same facts as a command, and no more than it can show."""

import json

import pytest
import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.common.audit import AuditData
from kingbus.admin.health.verdict import ClusterHealthVerdict
from kingbus.admin.http.page import events, live
from kingbus.admin.http.page.live import StatusPageDataCache, build_headline
from kingbus.admin.journal.reader import JournalData
from kingbus.admin.status import examiner
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair, audit_words
from tests.support.health.replicas import attached


async def test_status_page_on_a_follower_shows_all_members_and_the_source(autojump_clock):
    """All members and the source, and a verdict of them; asked once for all who look."""
    pair = Pair()
    page = StatusPageDataCache(pair.n2.operations)
    source = {"mysql_addr": "10.0.0.9:3306", "mysql_user": "repl", "mysql_password": "hunter2"}
    await pair.n2.operations.forward("PUT", "/binlog/syncer/start", source)
    found = []

    async def look():
        found.append(await page.get_cluster_state_json())

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(look)
    facts = json.loads(found[0])

    assert found[0] is found[1] is found[2]
    assert [each["name"] for each in facts["members"]] == ["n1", "n2"]
    (source,) = facts["sources"]
    assert (source["channel"], source["mysql_addr"]) == ("", "10.0.0.9:3306")
    assert "executed_gtid_set" not in source, "it may have megabytes"
    assert "no-redundancy" in [each["code"] for each in facts["problems"]]
    (problem,) = (each for each in facts["problems"] if each["subject"] == "source 10.0.0.9:3306")
    assert problem["severity"] == source["severity"] == "degraded"
    assert facts["verdict"]["status"] == "DEGRADED"


async def test_status_page_refreshes_less_often_with_1000_replicas(autojump_clock):
    """What an open page costs a node each second does not grow with them."""
    pair = Pair()
    pair.n1.listener.attached = [attached(str(number)) for number in range(1000)]
    page = StatusPageDataCache(pair.n1.operations)
    first = await page.get_cluster_state_json()

    facts = json.loads(first)
    assert len(facts["replicas"]) == 1000
    assert {"host", "port", "last_gtid", "connect_time"} <= facts["replicas"][0].keys()
    await trio.sleep(2 * live.PAGE_REFRESH_SECONDS)
    assert await page.get_cluster_state_json() is first
    await trio.sleep(live.PAGE_REFRESH_SECONDS)
    assert await page.get_cluster_state_json() is not first


CHANGE = AuditData(
    time="2026-01-01T00:00:01Z",
    who="ana",
    address="10.0.4.7",
    node="n1",
    action="PUT /binlog/syncer/password",
    body=None,
    done=True,
    refusal="",
)


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ({"who": "(token)"}, "somebody with the admin token at 10.0.4.7 changed the password for the source"),
        (
            {"action": "DELETE /members", "body": {"name": "n3"}, "done": False, "refusal": "no"},
            "ana tried to remove a member (n3), which was refused: no",
        ),
        (
            {"action": "DELETE /members", "done": False, "refusal": SELF_REMOVAL_AUDIT_TEXT},
            "ana began to remove a member",
        ),
        (
            {"action": "PUT /binlog/server/stop", "body": {"channel": "orders"}},
            "ana stopped accepting replicas on n1 (channel orders)",
        ),
        (
            {"action": "PUT /binlog/syncer/maintenance", "body": {"seconds": 0}},
            "ana ended the pause of automatic failover",
        ),
        ({"action": "STOP REPLICA", "body": "too long for the audit"}, "ana ran STOP REPLICA"),
    ],
)
def test_status_page_renders_an_audit_log_entry_as_a_readable_sentence(line, sentence):
    (event,) = recent_events([CHANGE.model_copy(update=line)], [])
    assert event["text"] == sentence


def recent_events(audit, journal):
    return events.merge_recent_events(audit, journal, audit_words())


def test_every_audited_route_has_a_description():
    rules = Browser(Pair().n1)._app._rules
    audited = {f"{rule.method} {rule.path}" for rule in rules if rule.is_audited}
    assert audited <= {action for action, words in audit_words().items() if words}


def test_status_page_merges_audit_and_journal_entries_newest_first():
    """The newest first."""
    event = JournalData(id=1, time="2026-01-01T00:00:02Z", kind="member", subject="n1", state="up", text="n1 is up")
    refused = CHANGE.model_copy(update={"time": "2026-01-01T00:00:03Z", "done": False})
    kinds = [each["kind"] for each in recent_events([CHANGE, refused], [event])]
    assert kinds == ["refusal", "member", "change"]
    over = event.model_copy(update={"state": "over", "text": "n1: the disk is full"})
    assert recent_events([], [over])[0]["text"] == "resolved: n1: the disk is full"
    assert len(recent_events([CHANGE] * 99, [event])) == events.STATUS_PAGE_EVENTS_MAX


def test_status_page_hides_routine_monitoring_requests_unless_they_were_refused():
    sighting = CHANGE.model_copy(update={"action": "PUT /instances/sighting"})
    refused = sighting.model_copy(update={"done": False})
    record = CHANGE.model_copy(update={"action": "PUT /instances", "body": {"started": 7}})
    told = recent_events([sighting, record, refused, CHANGE], [])
    assert [each["kind"] for each in told] == ["change", "refusal"]


def journal_of(*subjects):
    """Make a line for each subject, all within one second, with the subject as its text."""
    return [
        JournalData(id=at, time=CHANGE.time, kind="source", subject=each, state="", text=each)
        for at, each in enumerate(subjects)
    ]


def test_status_page_shows_all_steps_of_the_last_failover_despite_many_later_events():
    before = ["promotion 7", "former-source db0:3306", ""]
    steps = ["promotion 71/lost", "promotion 71/choice", "", "promotion 71", "promotion 71/pause"]
    old_source = ["former-source db1:3306", "rewind db1:3306 a:1-2", "former-source db1:3306"]
    others = ["", "former-source db9:3306 orders", "rewind db9:3306 b:1 orders"] * 100
    told = events.failover_steps(journal_of(*before, *steps, *others, *old_source, *others))
    assert [each["text"] for each in told] == steps + old_source
    assert events.failover_steps(journal_of(*others)) == []


def test_failover_timeline_is_per_channel_and_limits_events_about_the_old_source():
    own = ["promotion 7/lost orders", "promotion 7 orders"]
    flapping = ["former-source db1:3306 orders"] * 99
    told = events.failover_steps(journal_of(own[0], "promotion 7", "", own[1], *flapping))
    assert [each["text"] for each in told] == own + flapping[: events.FORMER_SOURCE_TIMELINE_LINES_MAX]


FINE, LOST = {"severity": "ok"}, {"severity": "warning"}
SUSPECT = {"address": "db2", "state": "suspect", "severity": "warning"}


@pytest.mark.parametrize(
    ("status", "news", "word", "words"),
    [
        ("OK", {}, "OK", "the reason"),
        ("OK", {"recent_failover": "It failed over."}, "FAILED OVER", "It failed over."),
        ("OK", {"commits": LOST}, "AT RISK", "Commits are not fully protected against the loss of the source server."),
        ("OK", {"successor": LOST}, "AT RISK", "Automatic failover is not ready."),
        ("OK", {"instances": [SUSPECT]}, "WARNING", "db2 is suspect."),
        ("OK", {"instances": [SUSPECT] * 9}, "WARNING", "9 of 9 instances have a problem."),
        ("DEGRADED", {"recent_failover": "It failed over."}, "DEGRADED", "It failed over."),
    ],
)
def test_status_page_headline_is_green_only_if_no_database_server_has_a_warning(status, news, word, words):
    site = {"channel": "", "recent_failover": None, "commits": FINE, "successor": FINE}
    verdict = ClusterHealthVerdict(status=status, reason="the reason")
    headline = build_headline(verdict, [site | {"instances": []} | news])
    said = " ".join([headline["text"], *headline["notes"]])
    assert (headline["word"], headline["severity"] == "ok") == (word, not news)
    assert words in said
    assert "the reason" in said


async def test_status_page_reports_a_missing_leader_without_waiting_for_an_election(autojump_clock):
    """It does not wait for one, as other requests do."""
    pair = Pair()
    pair.shared.leader_id = 0
    page = StatusPageDataCache(pair.n2.operations)
    began = trio.current_time()
    facts = json.loads(await page.get_cluster_state_json())

    assert trio.current_time() - began <= examiner.LEADER_QUERY_SECONDS_MAX
    assert facts["verdict"]["status"] == "DOWN"
    assert facts["sources"][0]["error"]


@pytest.mark.parametrize(("hangs", "reason"), [(False, "it is busy"), (True, "no leader answers")])
async def test_an_unavailable_receiver_status_is_shown_as_source_unknown(autojump_clock, monkeypatch, hangs, reason):
    """That is not the same as having no source."""
    operations = Pair().n2.operations

    async def receiver(_channel, **_):
        if hangs:
            await trio.sleep_forever()
        raise UnavailableError("it is busy")

    monkeypatch.setattr(operations.sources, "receiver", receiver)
    facts = json.loads(await StatusPageDataCache(operations).get_cluster_state_json())
    assert facts["verdict"] == {"status": "DEGRADED", "reason": f"source unknown: {reason}"}
