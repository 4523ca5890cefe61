"""The audit: who changed what, from where, and what was refused."""

import json
import time
from typing import Any

import pytest
import trio

from kingbus.admin.common.audit import SIMILAR_AUDIT_LINES_PER_MINUTE_MAX, AuditLogWriter, redact_request_body
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.relay.state.last_lines import LINES_MAX
from tests.support.admin.api_client import SOURCE, Browser
from tests.support.admin.failover import CANDIDATES, FIRST, SECOND
from tests.support.admin.fakes import Pair
from tests.support.admin.headers import ADMIN
from tests.support.admin.tokens import TOKENS


@pytest.fixture
def pair() -> Pair:
    return Pair()


async def lines(browser: Browser) -> list[tuple[str, str, str]]:
    reply = await browser.ask("GET", "/audit", headers=ADMIN)
    return [(each["who"], each["action"], each["refusal"]) for each in reply.json()["data"]]


async def test_every_api_change_is_recorded_in_the_audit_log(pair: Pair) -> None:
    """Whoever is asked, and every member has it; reading leaves none, nor does a stranger."""
    one, other = Browser(pair.n2, TOKENS), Browser(pair.n1, TOKENS)

    async def ask(method: str, path: str, body: object = None, by: str = "") -> int:
        headers = {"authorization": f"Bearer {by}"} if by else ADMIN
        return (await one.ask(method, path, json=body, headers=headers)).status_code

    made = await one.ask("POST", "/users", json={"name": "ana", "role": "read"}, headers=ADMIN)
    ana = f"ana:{made.json()['data']['password']}"
    assert await ask("PUT", "/binlog/syncer/stop") == 200
    assert await ask("PUT", "/binlog/syncer/stop", by=ana) == 403
    assert await ask("PUT", "/binlog/syncer/stop", by="read-token") == 403
    assert await ask("PUT", "/binlog/syncer/stop", by="nobody") == 401
    assert await ask("DELETE", "/members", {"name": "n9"}) == 404
    assert await ask("POST", "/binlog/purge", {}) == 400
    assert await ask("GET", "/status", by=ana) == 200

    found = await lines(one)
    assert found == await lines(other)
    stop = "PUT /binlog/syncer/stop"
    assert [(who, action) for who, action, _ in found] == [
        ("(token)", "POST /users"),
        ("(token)", stop),
        ("ana", stop),
        ("(read token)", stop),
        ("(token)", "DELETE /members"),
        ("(token)", "POST /binlog/purge"),
    ]
    refusals = [refusal for *_, refusal in found]
    assert refusals[:2] == ["", ""]
    for refusal, part in zip(refusals[2:], ("role read", "only read", "n9", "to"), strict=True):
        assert part in refusal


async def test_the_audit_log_contains_no_secrets(pair: Pair) -> None:
    """Neither what was sent nor what was answered."""
    browser = Browser(pair.n2)
    await browser.data("PUT", "/binlog/syncer/config", SOURCE)
    made = await browser.data("POST", "/users", {"name": "ana", "role": "read"})
    body = {"name": "ben", "role": "read", "password": "hunter2"}
    await browser.data("POST", "/users", body)
    told = await browser.data("GET", "/audit")
    assert "hunter2" not in json.dumps(told)
    assert made["password"] not in json.dumps(told)
    assert told[0]["body"] == SOURCE | {"mysql_password": "***"}
    assert told[2]["body"] == body | {"password": "***"}
    assert (told[0]["address"], told[0]["node"], told[0]["done"]) == ("127.0.0.1", "n2", True)


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        ({"a": {"Secret": "s", "b": [{"token": 1}]}}, {"a": {"Secret": "***", "b": [{"token": "***"}]}}),
        ({"send_password": "false"}, {"send_password": "false"}),
        ({"to": "mysql://u:pw@h:1"}, {"to": "mysql://u:***@h:1"}),
        ({"to": "mysql://u:p://w@x@h:1"}, {"to": "mysql://u:***@h:1"}),
        ({"password": "", "new_password": True}, {"password": "", "new_password": True}),
        ({"gtids": "x" * 1000}, {"gtids": "x" * 200 + "... (1000 characters)"}),
        ([["y"] * 1000], "too long for the audit"),
    ],
)
def test_secrets_are_removed_from_audited_request_bodies(body: Any, shown: Any) -> None:
    """Whatever their form."""
    assert json.loads(redact_request_body(json.dumps(body).encode())) == shown


async def test_a_password_inside_a_refused_address_is_masked_in_reply_and_audit_log(pair: Pair) -> None:
    """What is typed in a wrong place is no less secret."""
    browser = Browser(pair.n1)
    for address in ("mysql://root:sesame@db:3306", "root:ses:a/me@db:3306"):
        status, said = await browser.refused("PUT", "/binlog/syncer/start", {"mysql_addr": address})
        assert (status, "root:ses" in said, "me@" in said) == (400, False, False)
    told = json.dumps(await browser.data("GET", "/audit"))
    assert told.count("root:***@db:3306") >= 2
    assert "me@" not in told


def test_empty_and_non_json_bodies_are_audited_as_empty() -> None:
    """What is no JSON may be anything."""
    bodies = (b"", b"{}", b"null", b"password", b"[" * 100_000)
    assert [redact_request_body(body) for body in bodies] == [""] * 5


async def test_an_oversized_audit_entry_is_truncated_and_stored(pair: Pair) -> None:
    """Every text is cut, so that no line is refused for its size."""
    long = "\U0001f600" * 5000
    body = json.dumps({str(number): "x" * 90 for number in range(9)})
    await pair.n2.operations.audit.record_request(who=long, address="1.2.3.4", action=long, details=body, refusal=long)
    (line,) = pair.n1.operations.audit.last(10)
    assert (line.body, line.done) == (json.loads(body), False)


async def test_refused_requests_do_not_evict_changes_from_the_audit_log(pair: Pair) -> None:
    """Somebody who may not do a thing tries it again and again."""
    browser = Browser(pair.n2, TOKENS)
    headers = {"authorization": "Bearer read-token"}
    for _ in range(SIMILAR_AUDIT_LINES_PER_MINUTE_MAX + 5):
        await browser.ask("PUT", "/binlog/syncer/stop", headers=headers)
    assert len(await lines(browser)) == SIMILAR_AUDIT_LINES_PER_MINUTE_MAX


async def test_refused_statements_share_one_audit_log_rate_limit(pair: Pair) -> None:
    """In SQL the client chooses the names in an action."""
    audit = pair.n2.operations.audit
    for number in range(SIMILAR_AUDIT_LINES_PER_MINUTE_MAX + 5):
        await audit.record_request(who="ana", address="", action=f"DROP USER 'a{number}'", refusal="1227")
    assert len(audit.last(100)) == SIMILAR_AUDIT_LINES_PER_MINUTE_MAX


@pytest.mark.parametrize(("callers", "kept"), [(1, LINES_MAX // 8), (50, LINES_MAX // 4)])
async def test_audit_entries_for_refused_requests_are_limited_per_day(pair: Pair, callers: int, kept: int) -> None:
    """However slowly they come. Changes are still replicated, and refusals again the next day."""
    now = time.time()
    audit = AuditLogWriter(
        node="n2",
        held=lambda: pair.shared.state.audit,
        forward=pair.n2.operations.forward,
        ended=trio.Event(),
        clock=lambda: now,
    )
    for number in range(kept + 20):
        now += 60
        await audit.record_request(who=f"u{number % callers}", address="", action="GRANT", refusal="1227")
    await audit.record_request(who="u0", address="", action="GRANT")
    now += 86_400
    await audit.record_request(who="u0", address="", action="GRANT", refusal="1227")
    assert [line.done for line in audit.last(LINES_MAX)] == [*[False] * kept, True, False]


async def test_audit_entries_are_queued_until_they_can_be_replicated(pair: Pair, autojump_clock: object) -> None:
    """While there is no leader; the change itself is made."""
    del autojump_clock
    browser = Browser(pair.n2, TOKENS)
    leader = pair.shared.leader_id
    pair.shared.leader_id = 0
    assert (await browser.ask("PUT", "/binlog/syncer/stop", headers=ADMIN)).status_code == 503
    pair.shared.leader_id = leader
    assert await lines(browser) == []
    await pair.n2.operations.audit.flush_queued_lines()
    assert [refusal for *_, refusal in await lines(browser)] == ["no leader"]
    await pair.n2.operations.audit.flush_queued_lines()
    assert len(await lines(browser)) == 1


async def test_a_node_audits_its_own_removal_before_leaving(pair: Pair) -> None:
    """Once it has left it can add nothing, and must not wait for that."""
    browser = Browser(pair.n2)
    reply = await browser.ask("DELETE", "/members", json={"name": "n2"})
    assert reply.status_code == 200
    assert [refusal[:5] for *_, refusal in await lines(browser)] == ["start", ""]
    pair.n2.operations.node_ended.set()
    await browser.ask("PUT", "/binlog/syncer/stop")
    assert len(await lines(browser)) == 2


async def test_candidate_checks_are_audit_logged_unless_routine_and_for_a_known_host(pair: Pair) -> None:
    """Each comparison sends the source's password, so an unknown address always leaves a line."""
    browser = Browser(pair.n2)
    await Browser(pair.n1).data("PUT", "/binlog/syncer/start", CANDIDATES)
    state = pair.shared.state
    state.choice = SourceChoice(number=1, address=FIRST)

    async def added(to: str, **more: str) -> int:
        before = len(state.audit)
        query = {"to": to, "accept_loss": "true", "send_password": "true", **more}
        assert (await browser.ask("GET", "/binlog/syncer/candidates", params=query)).is_success
        return len(state.audit) - before

    assert await added(SECOND) == 0
    assert await added(SECOND, accept_loss="false") == 1
    assert [await added("10.0.0.99:3306") for _ in range(2)] == [1, 1]
    state.choice.approved.addresses.append(FIRST)
    assert [await added(SECOND) for _ in range(2)] == [1, 0]
