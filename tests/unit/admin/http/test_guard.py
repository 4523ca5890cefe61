"""What holds for every route: other sites are refused, no body breaks the audit, and rights are checked for as long as
a reply lasts.
"""

import json
from typing import Any

import httpx
import pytest
import trio
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

from kingbus.admin.http.access import CERTIFICATE_FAULT_SCOPE_KEY, AccessSettings, AsgiApp, AsgiMessage
from kingbus.admin.http.answers import build_success_response
from kingbus.admin.http.app import create_app
from kingbus.admin.journal.reader import JournalData
from kingbus.base.pb.command_pb2 import AuditLine, AuditLines, Command, UserChanges
from kingbus.relay.accounts.users import build_user_record
from kingbus.relay.state.command import encode_command
from tests.support.admin.fakes import Pair


async def ask(app: AsgiApp, method: str, path: str, **options: Any) -> httpx.Response:
    transport = httpx.ASGITransport(app=app)  # type: ignore[arg-type]
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1:9595") as client:
        return await client.request(method, path, **options)


async def test_cross_site_requests_are_refused_except_links_to_the_status_page() -> None:
    """Except a link to the page; scripts and the page itself are served."""
    app = create_app(Pair().n1.operations, version="1")
    link = {"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate"}
    for headers, of_page, of_others in (
        ({}, 200, 200),
        ({"sec-fetch-site": "none", "sec-fetch-mode": "navigate"}, 200, 200),
        ({"sec-fetch-site": "same-origin", "referer": "https://proxy.example/"}, 200, 200),
        ({"referer": "http://127.0.0.1:9595/docs"}, 200, 200),
        (link, 200, 403),
        ({"sec-fetch-site": "cross-site", "sec-fetch-mode": "no-cors"}, 403, 403),
        ({"sec-fetch-site": "same-site", "sec-fetch-mode": "no-cors"}, 403, 403),
        ({"referer": "http://127.0.0.1:8080/"}, 200, 403),
        ({"referer": "http://other.example/127.0.0.1:9595"}, 200, 403),
    ):
        assert (await ask(app, "GET", "/", headers=headers)).status_code == of_page, headers
        for method, path in (("GET", "/status"), ("HEAD", "/audit"), ("PUT", "/binlog/syncer/stop")):
            reply = await ask(app, method, path, headers=headers)
            assert reply.status_code == of_others, (headers, path)


TEXTS = st.text(st.sampled_from("a:@ \0\n\x1b\ud83d\udc80\uffff😀"), max_size=4)
SCALARS = TEXTS | st.floats() | st.integers() | st.sampled_from([None, True, 2**64, -(10**400)])
KEYS = TEXTS | st.sampled_from(["name", "channel", "role", "gtid_set", "ttl", "peer_url"])
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=3))


@seed(1)
@settings(max_examples=25, deadline=None)
@given(st.lists(VALUES.map(json.dumps), min_size=4, max_size=8))
@example(['{"name": "\\ud83d"}', '{"\\ud83d": 1}', "[" * 300 + "]" * 300, "[NaN, 1e999]"])
@example(["[" * 5000 + "]" * 5000, "9" * 5000, '{"channel": "\\udc80"}', "{"])
def test_audit_log_stays_valid_json_for_any_request_body(bodies: list[str]) -> None:
    """Neither when it is sent now, nor as an earlier version has stored it."""

    async def run() -> None:
        member = Pair().n1
        app = create_app(member.operations, version="1")
        for number, body in enumerate(bodies):
            path = ("/backups", "/users", "/channels")[number % 3]
            assert (await ask(app, "POST", path, content=body)).status_code != 500
            stored = AuditLine(time=number + 1, node="old", details=body[:1000])
            await member.node.propose(encode_command(Command(audit=AuditLines(lines=[stored]))))
        reply = await ask(app, "GET", "/audit")
        assert reply.status_code == 200
        lines = json.loads(reply.content, parse_constant=pytest.fail)["data"]
        assert len(lines) == 2 * len(bodies)

    trio.run(run)


def test_a_reply_containing_invalid_unicode_is_still_serialized() -> None:
    line = JournalData(id=1, time="", kind="", subject="", state="", text="")
    reply = build_success_response([line.model_copy(update={"text": "/data/\udce4"})])
    assert json.loads(bytes(reply.body))["data"][0]["text"] == "/data/\\udce4"


@pytest.mark.parametrize("loss", ["dropped", "password", "role", "channel", "certificate"])
async def test_event_stream_closes_when_the_viewers_account_changes_or_is_dropped(
    autojump_clock: object, loss: str
) -> None:
    """Changes to other accounts do not end it."""
    del autojump_clock
    member, fault, events = Pair().n1, "", 0
    bound = build_user_record("ana", "first", ("monitor",))
    bound.channel = 1
    changes = {
        "dropped": UserChanges(dropped=["ana"]),
        "password": UserChanges(users=[build_user_record("ana", "second", ("monitor",))]),
        "role": UserChanges(users=[build_user_record("ana", "first", ("process",))]),
        "channel": UserChanges(users=[bound]),
    }

    async def change(users: UserChanges) -> None:
        await member.node.propose(encode_command(Command(user_changes=users)))

    await change(UserChanges(users=[build_user_record("ana", "first", ("monitor",))]))
    received: list[AsgiMessage] = [{"type": "http.request"}]
    sent: list[AsgiMessage] = []

    async def receive() -> AsgiMessage:
        if not received:
            await trio.sleep_forever()
        return received.pop()

    async def send(message: AsgiMessage) -> None:
        nonlocal events, fault
        sent.append(message)
        events += bool(message.get("more_body"))
        if events == 1:
            await change(UserChanges(users=[build_user_record("ben", "other", ("monitor",))]))
        elif events == 4 and loss in changes:
            await change(changes[loss])
        elif events == 4:
            fault = "the certificate was revoked"

    scope = {
        "type": "http",
        "method": "GET",
        "path": "/live",
        "query_string": b"",
        "headers": [(b"authorization", b"Bearer ana:first")],
        CERTIFICATE_FAULT_SCOPE_KEY: lambda: fault,
    }
    await create_app(member.operations, version="1", access=AccessSettings(skips_authentication=False))(
        scope, receive, send
    )
    assert events == 4
    assert sent[-1] == {"type": "http.response.body", "body": b"", "more_body": False}
