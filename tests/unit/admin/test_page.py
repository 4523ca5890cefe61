"""What the page at `/` is told: the same facts as a command, and no more than it can show."""

import json

import pytest
import trio

from kingbus.admin.errors import UnavailableError
from kingbus.admin.page import live
from kingbus.admin.page.live import Live
from kingbus.admin.replies import AuditData, JournalData
from tests.unit.admin.fakes import Pair


async def test_the_facts_of_a_follower_are_those_of_the_cluster(autojump_clock):
    """All members and the source, and a verdict of them; asked once for all who look."""
    pair = Pair()
    page = Live(pair.n2.operations)
    source = {"mysql_addr": "10.0.0.9:3306", "mysql_user": "repl", "mysql_password": "hunter2"}
    await pair.n2.operations.forward("PUT", "/binlog/syncer/start", source)
    found = []

    async def look():
        found.append(await page.facts())

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(look)
    facts = json.loads(found[0])

    assert found[0] is found[1] is found[2]
    assert [each["name"] for each in facts["members"]] == ["n1", "n2"]
    (source,) = facts["sources"]
    assert (source["channel"], source["mysql_addr"]) == ("", "10.0.0.9:3306")
    assert "executed_gtid_set" not in source, "it may have megabytes"
    assert facts["warnings"] == []
    assert facts["verdict"]["status"] == "DEGRADED"


def test_what_happened_lately():
    """Changes and events together, the newest first; what was refused is no change."""
    event = JournalData(
        id=1, time="2026-01-01T00:00:02Z", kind="member", subject="n1", state="up", text="n1 is up"
    )
    change = AuditData(
        time="2026-01-01T00:00:01Z",
        who="ana",
        address="",
        node="n1",
        action="purge",
        body=None,
        done=False,
        refusal="no such file",
    )
    later = change.model_copy(update={"time": "2026-01-01T00:00:03Z", "done": True})
    texts = [each["text"] for each in live.lately([change, later], [event])]
    assert texts == ["ana: purge", "n1 is up", "ana: purge, refused: no such file"]
    over = event.model_copy(update={"state": "over", "text": "n1: the disk is full"})
    assert live.lately([], [over])[0]["text"] == "n1: the disk is full (over)"
    assert len(live.lately([change] * 30, [event])) == live.LATELY_MAX


async def test_without_a_leader_the_page_soon_says_so(autojump_clock):
    """It does not wait for one, as other requests do."""
    pair = Pair()
    pair.shared.leader_id = 0
    page = Live(pair.n2.operations)
    began = trio.current_time()
    facts = json.loads(await page.facts())

    assert trio.current_time() - began <= live.LEADER_SECONDS_MAX
    assert facts["verdict"]["status"] == "DOWN"
    assert facts["sources"][0]["error"]


@pytest.mark.parametrize(("hangs", "reason"), [(False, "it is busy"), (True, "no leader answers")])
async def test_a_source_that_is_not_reported(autojump_clock, monkeypatch, hangs, reason):
    """That is not the same as having no source."""
    operations = Pair().n2.operations

    async def receiver(_channel):
        if hangs:
            await trio.sleep_forever()
        raise UnavailableError("it is busy")

    monkeypatch.setattr(operations, "receiver", receiver)
    facts = json.loads(await Live(operations).facts())
    assert facts["verdict"] == {"status": "DEGRADED", "reason": f"source unknown: {reason}"}
