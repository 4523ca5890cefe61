"""Who may use which route: every caller against every route, and accounts as credentials."""

from base64 import b64encode
from typing import Any

import pytest
import trio

from kingbus.admin.common.proposals import NodeLaggingError
from kingbus.admin.http.access import AccessSettings
from kingbus.admin.http.page.routes import load_static_files as page_files
from kingbus.base.pb.command_pb2 import Channel, Command, LogEnd, User, UserChanges
from kingbus.relay.accounts.users import (
    LOGIN_DELAY_SECONDS_MAX,
    LOGIN_FAILURES_BEFORE_DELAY,
    build_user_record,
    matches_stored_password,
)
from kingbus.relay.state.command import encode_command
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair
from tests.support.admin.tokens import TOKENS

PASSWORD = "correct horse"

PAGE_FILES = ", ".join(f"GET {path}" for path in page_files())
ROUTES = {
    "none": f"GET /, GET /authority, GET /health, GET /ready, POST /join, {PAGE_FILES}, GET /primary/{{address}}",
    "read": "GET /archive, GET /archive/files, GET /audit, GET /authority/certificates, GET /backups, GET "
    "/binlog/files, GET /binlog/server/newest, "
    "GET /binlog/purge, GET /binlog/server/nodes, GET /binlog/server/status, GET /binlog/syncer/status, "
    "GET /instances, GET /channels, GET /cluster, GET /cluster/key, GET /cluster/key/node, "
    "GET /cluster/status, GET /events, "
    "GET /live, GET /members, GET /metrics, GET /recoveries, GET /status, "
    "GET /members/storage, GET /members/storage/hash, GET /members/storage/state, "
    "GET /storage/hash, GET /storage/state, GET /tokens, GET /users/source-logins",
    "replication": "GET /binlog/content, GET /binlog/events, GET /binlog/find, "
    "GET /binlog/ranges, GET /binlog/since, POST /recovery/plan",
    "operate": "DELETE /backups, DELETE /recoveries, DELETE /replicas, "
    "GET /binlog/syncer/candidates, DELETE /binlog/syncer/candidates, PUT /binlog/syncer/give-up, PUT "
    "/binlog/syncer/left-out, PUT /binlog/syncer/reseeded, PATCH /binlog/syncer/config, POST /archive/verify, "
    "POST /archive/verify/file, POST /backups, POST /binlog/purge, POST /leader/transfer, POST /recoveries, PUT "
    "/binlog/server/start, PUT /binlog/server/stop, "
    "PUT /binlog/syncer/accept-gap, PUT /binlog/syncer/config, PUT /binlog/syncer/failover, PUT "
    "/binlog/syncer/password, PUT /binlog/syncer/start, PUT /binlog/syncer/stop, POST /binlog/syncer/promotion, PUT "
    "/binlog/syncer/promotion, PUT /binlog/syncer/rejoined, PUT /binlog/syncer/unsafe, POST "
    "/binlog/syncer/guard/reasons, PUT /binlog/syncer/rewound, POST /binlog/syncer/guard/report, PUT "
    "/binlog/syncer/guard, DELETE /binlog/syncer/incident, PUT /instances/sighting, PUT /instances/verification, "
    "PUT /instances, DELETE /instances, PUT /binlog/syncer/maintenance, "
    "PUT /binlog/syncer/guard/failures, DELETE /binlog/syncer/guard/failures, PUT /binlog/syncer/guard/hook, "
    "POST /binlog/syncer/review, PUT /binlog/syncer/review, DELETE /binlog/syncer/review, "
    "POST /events/undo, POST /events/semi-sync-off, "
    "POST /config/reload, POST /cluster/stop-turn",
    "admin": "PUT /instances/approval, GET /site, PUT /site, POST /members/demote, "
    "DELETE /authority/certificates, DELETE /channels, DELETE /members, DELETE /tokens, DELETE /users, GET /users, "
    "POST /authority/certificates, POST /channels, POST /cluster/ca/rotate, POST /cluster/key/rotate, "
    "POST /members, POST /members/promote, POST /members/replace, POST /storage/entries, POST /tokens, POST /users, "
    "PUT /channels/users, PUT /members, PUT /users",
}
"""The least role for each route. Stated apart from the records, so that none changes unnoticed."""

OF_ONE_CHANNEL = (
    "GET /binlog/server/newest, GET /binlog/ranges, GET /binlog/since, "
    "GET /binlog/content, GET /binlog/events, GET /binlog/files, GET /binlog/find, GET /binlog/server/nodes, GET "
    "/binlog/server/status, GET /binlog/syncer/status, GET /instances, PUT /instances/approval, GET /users, "
    "DELETE /replicas, DELETE /users, GET /binlog/purge, GET /binlog/syncer/candidates, DELETE "
    "/binlog/syncer/candidates, PUT /binlog/syncer/give-up, PATCH /binlog/syncer/config, PUT /binlog/syncer/left-out, "
    "PUT /binlog/syncer/reseeded, "
    "POST /binlog/purge, POST /recoveries, POST /recovery/plan, POST /users, PUT /binlog/server/start, PUT "
    "/binlog/server/stop, PUT /binlog/syncer/accept-gap, PUT /binlog/syncer/config, PUT /binlog/syncer/failover, PUT "
    "/binlog/syncer/password, POST /binlog/syncer/promotion, PUT /binlog/syncer/promotion, PUT "
    "/binlog/syncer/rejoined, PUT /binlog/syncer/unsafe, POST /binlog/syncer/guard/reasons, PUT "
    "/binlog/syncer/rewound, POST /binlog/syncer/guard/report, PUT /binlog/syncer/guard, DELETE "
    "/binlog/syncer/incident, PUT /instances/sighting, PUT /instances/verification, "
    "PUT /instances, DELETE /instances, PUT /binlog/syncer/maintenance, "
    "PUT /binlog/syncer/guard/failures, DELETE /binlog/syncer/guard/failures, PUT /binlog/syncer/guard/hook, "
    "POST /binlog/syncer/review, PUT /binlog/syncer/review, DELETE /binlog/syncer/review, "
    "POST /events/undo, POST /events/semi-sync-off, "
    "PUT /binlog/syncer/start, PUT /binlog/syncer/stop, PUT /users"
)
"""What an account can use that is bound to a channel, if it names the channel."""

OF_NO_CHANNEL = (
    "GET /, GET /authority, GET /cluster, GET /health, GET /members, GET /ready, POST /join, "
    "GET /primary/{address}, " + PAGE_FILES
)
ROLES = list(ROUTES)


def listed(routes: str) -> list[str]:
    return routes.split(", ")


async def with_users(*users: User) -> Pair:
    """A pair with a channel, `orders`, and these users."""
    pair = Pair()
    await pair.n1.node.propose(encode_command(Command(channel=Channel(number=1, name="orders"))))
    await pair.n1.node.propose(encode_command(Command(user_changes=UserChanges(users=users))))
    return pair


async def answered(browser: Browser, authorization: str, channel: str = "") -> dict[str, int]:
    """The status of a request without content to every route."""
    found = {}
    for rule in browser._app._rules:  # type: ignore[attr-defined]
        body = {"channel": channel} if channel and rule.method != "GET" else None
        query = {"channel": channel} if channel and rule.method == "GET" else None
        headers = {"authorization": authorization} if authorization else {}
        reply = await browser.ask(rule.method, rule.path, json=body, params=query, headers=headers)
        found[f"{rule.method} {rule.path}"] = reply.status_code
    return found


def allowed(found: dict[str, int]) -> set[str]:
    return {route for route, status in found.items() if status not in {401, 403}}


def test_every_api_route_declares_a_required_role() -> None:
    """And it is the one that is listed here."""
    rules = Browser(Pair().n1)._app._rules  # type: ignore[attr-defined]
    stated = {f"{rule.method} {rule.path}": str(rule.role) for rule in rules}
    wanted = {route: role for role, routes in ROUTES.items() for route in listed(routes)}
    assert stated == wanted


async def test_each_api_route_rejects_callers_without_the_required_role(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Accounts by their right, tokens as they always could; wrong logins are answered slowly."""
    del autojump_clock
    monkeypatch.setattr("kingbus.admin.http.page.routes.STREAM_SECONDS_MAX", 0)
    rights = {"none": "process", "read": "monitor"}
    users = [build_user_record(role, PASSWORD, (rights.get(role, role),)) for role in ROLES]
    recovery = build_user_record("recovery", PASSWORD)
    recovery.end.CopyFrom(LogEnd(file=1, file_name="f", position=4))
    browser = Browser((await with_users(*users, recovery)).n1, TOKENS)
    callers = {
        **{f"Bearer {role}:{PASSWORD}": (role, 403) for role in ROLES},
        "Bearer admin-token": ("admin", 403),
        "Bearer read-token": ("replication", 403),
        "Bearer admin:wrong": ("none", 401),
        f"Bearer recovery:{PASSWORD}": ("none", 401),
        "": ("none", 401),
    }
    for authorization, (role, refusal) in callers.items():
        found = await answered(browser, authorization)
        upto = ROLES.index(role) + 1
        wanted = {route for each in ROLES[:upto] for route in listed(ROUTES[each])}
        if "read-token" in authorization:
            wanted = {route for route in wanted if route[:4] == "GET "} | {"POST /join"}
        assert allowed(found) == wanted, authorization
        assert {found[route] for route in set(found) - wanted} <= {refusal}, authorization


async def test_channel_bound_account_can_access_only_its_own_channel() -> None:
    """Whatever else its role allows; the channel must be named."""
    user = build_user_record("ana", PASSWORD, ("admin",))
    user.channel = 1
    browser = Browser((await with_users(user)).n1, TOKENS)
    bearer = f"Bearer ana:{PASSWORD}"
    assert allowed(await answered(browser, bearer)) == set(listed(OF_NO_CHANNEL))
    assert allowed(await answered(browser, bearer, "other")) == set(listed(OF_NO_CHANNEL))
    reached = allowed(await answered(browser, bearer, "orders"))
    assert reached == {*listed(OF_NO_CHANNEL), *listed(OF_ONE_CHANNEL)}
    for query in ("channel=orders&channel=", "channel=&channel=orders", "channel=orders&channel=x"):
        path = f"/binlog/files?{query}"
        reply = await browser.ask("GET", path, headers={"authorization": bearer})
        assert reply.status_code == 403, query


async def test_an_account_with_a_table_filter_cannot_use_routes_that_expose_other_tables() -> None:
    """Even with a role that it cannot be given."""
    user = build_user_record("cdc", PASSWORD, ("admin",))
    user.tables.append("shop.*")
    browser = Browser((await with_users(user)).n1, TOKENS)
    reached = allowed(await answered(browser, f"Bearer cdc:{PASSWORD}"))
    assert reached == {*listed(OF_NO_CHANNEL), "GET /binlog/server/nodes"}


async def test_api_requires_no_authentication_if_no_tokens_are_configured() -> None:
    """Whatever a client sends, unless it names an account: then that account's role counts."""
    pair = await with_users(build_user_record("ana", PASSWORD, ("monitor",)))
    browser = Browser(pair.n1)

    async def stop(authorization: str) -> int:
        headers = {"authorization": authorization} if authorization else {}
        return (await browser.ask("PUT", "/binlog/syncer/stop", headers=headers)).status_code

    basic = b64encode(f"ana:{PASSWORD}".encode()).decode()
    assert await stop("") == 200
    assert await stop("Bearer some-token") == 200
    assert await stop("Bearer some:token") == 200
    assert await stop("Basic ????") == 200
    assert await stop(f"Basic {basic}") == 403
    assert await stop("Bearer ana:wrong") == 401


async def test_accounts_alone_can_protect_the_api_without_a_token() -> None:
    """Without a token, but not open either."""
    pair = await with_users(build_user_record("ana", PASSWORD, ("monitor",)))
    browser = Browser(pair.n1, AccessSettings(skips_authentication=False))
    for authorization, status in (("", 401), ("Bearer x", 401), (f"Bearer ana:{PASSWORD}", 200)):
        reply = await browser.ask("GET", "/status", headers={"authorization": authorization})
        assert reply.status_code == status
        assert ("there is no administrator yet" in reply.text) == (status == 401)
    assert (await browser.ask("GET", "/health")).status_code == 200
    pair = await with_users(build_user_record("ana", PASSWORD, ("admin",)))
    reply = await Browser(pair.n1, AccessSettings(skips_authentication=False)).ask("GET", "/status")
    assert (reply.status_code, reply.json().get("hint")) == (401, None)


async def test_new_user_can_authenticate_immediately_on_every_node(pair: Pair) -> None:
    """At every node, until it gets another password or is dropped."""
    admin, other = Browser(pair.n2), Browser(pair.n1, TOKENS)

    async def status(name: str, password: str) -> int:
        headers = {"authorization": f"Bearer {name}:{password}"}
        return (await other.ask("GET", "/users", headers=headers)).status_code

    made = await admin.data("POST", "/users", {"name": "ana", "role": "admin"})
    assert (made["name"], made["role"], made["channel"]) == ("ana", "admin", "")
    assert len(made["password"]) == 32
    assert await status("ana", made["password"]) == 200
    assert await admin.refused("POST", "/users", {"name": "ana", "role": "read"}) == (409, "user ana exists already")

    again = await admin.data("PUT", "/users", {"name": "ana", "new_password": True})
    assert again["role"] == "admin"
    assert await status("ana", made["password"]) == 401
    assert await status("ana", again["password"]) == 200
    changed = await admin.data("PUT", "/users", {"name": "ana", "role": "operate"})
    assert (changed["role"], changed["password"]) == ("operate", None)
    assert await status("ana", again["password"]) == 403

    listed = await admin.data("GET", "/users")
    assert [(each["name"], each["role"]) for each in listed] == [("ana", "operate")]
    assert await admin.data("DELETE", "/users", {"name": "ana"}) == []
    assert await status("ana", again["password"]) == 401
    assert (await admin.refused("DELETE", "/users", {"name": "ana"}))[0] == 404


@pytest.mark.parametrize(
    ("method", "path", "body"), [("POST", "/users", {"name": "eve2", "role": "admin"}), ("GET", "/binlog/find", None)]
)
async def test_a_dropped_account_is_refused_even_at_a_lagging_member(
    method: str, path: str, body: dict[str, Any] | None
) -> None:
    """For changes and for rows it waits until it knows the present ones. The state of the cluster is shown as it was
    then.
    """
    pair = await with_users(build_user_record("eve", PASSWORD, ("admin",)))
    browser, headers = Browser(pair.n2, TOKENS), {"authorization": f"Bearer eve:{PASSWORD}"}

    async def catch_up() -> None:
        dropped = Command(user_changes=UserChanges(dropped=["eve"]))
        await pair.n1.node.propose(encode_command(dropped))

    pair.n2.operations.logins.catch_up = catch_up
    assert (await browser.ask("GET", "/members", headers=headers)).status_code == 200
    assert (await browser.ask(method, path, json=body, headers=headers)).status_code == 401
    assert not pair.shared.state.users


async def test_accounts_can_read_binlogs_without_a_leader_but_not_at_a_lagging_member() -> None:
    """What is left of a cluster can still be searched by its accounts."""
    pair = await with_users(build_user_record("ana", PASSWORD, ("admin",)))
    browser, headers = Browser(pair.n2, TOKENS), {"authorization": f"Bearer ana:{PASSWORD}"}

    async def status(method: str, path: str) -> int:
        return (await browser.ask(method, path, json={}, headers=headers)).status_code

    pair.shared.leader_id = 0
    assert await status("GET", "/binlog/content?file=none") == 404
    assert await status("PUT", "/binlog/syncer/stop") == 503

    async def catch_up() -> None:
        raise NodeLaggingError("this node lags behind the others")

    pair.n2.operations.logins.catch_up = catch_up
    assert await status("GET", "/binlog/content?file=none") == 503


async def test_api_responses_to_wrong_tokens_are_increasingly_delayed(autojump_clock: object) -> None:
    """Longer each time, and once for the right one. Who sends none is not guessing."""
    del autojump_clock
    browser = Browser(Pair().n1, TOKENS)

    async def seconds(authorization: str) -> float:
        begun = trio.current_time()
        headers = {"authorization": authorization} if authorization else {}
        await browser.ask("GET", "/members", headers=headers)
        return trio.current_time() - begun

    assert [await seconds("Bearer x") for _ in range(LOGIN_FAILURES_BEFORE_DELAY)] == [
        0.0
    ] * LOGIN_FAILURES_BEFORE_DELAY
    waited = [await seconds("Bearer x") for _ in range(6)]
    assert waited == sorted(waited)
    assert 0 < waited[0] < waited[-1] == LOGIN_DELAY_SECONDS_MAX
    assert await seconds("") == 0
    assert await seconds("Bearer admin-token") == LOGIN_DELAY_SECONDS_MAX
    assert await seconds("Bearer admin-token") == 0


async def test_a_password_change_invalidates_the_old_password() -> None:
    """Also where one from before was valid for a time; and it is stored as before."""
    user = build_user_record("ana", "new", ("admin",), native=False)
    user.retained.CopyFrom(build_user_record("ana", "old"))
    pair = await with_users(user)
    made = await Browser(pair.n2).data("PUT", "/users", {"name": "ana", "new_password": True})
    (stored,) = pair.shared.state.users.values()
    assert matches_stored_password(stored, made["password"])
    assert not (stored.HasField("retained") or stored.native_verifier or stored.sha2_digest)


async def test_admin_restricted_to_a_channel_can_manage_only_that_channels_users() -> None:
    """Nobody makes an account there that reaches more than they do."""
    ana, ben, eve = (build_user_record(name, PASSWORD, ("admin",)) for name in ("ana", "ben", "eve"))
    ana.channel = eve.channel = 1
    browser = Browser((await with_users(ana, ben, eve)).n1, TOKENS)

    async def ask(method: str, body: dict[str, Any]) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer ana:{PASSWORD}"}
        reply = await browser.ask(method, "/users", json=body, headers=headers)
        return reply.status_code, reply.json().get("data")

    orders = {"channel": "orders"}
    assert (await ask("POST", {"name": "new", "role": "admin"}))[0] == 403
    status, made = await ask("POST", {"name": "new", "role": "admin"} | orders)
    assert (status, made["channel"]) == (200, "orders")
    assert (await ask("DELETE", {"name": "ben"} | orders))[0] == 404
    assert (await ask("PUT", {"name": "ben", "role": "read"} | orders))[0] == 404
    status, left = await ask("DELETE", {"name": "eve"} | orders)
    assert (status, [each["name"] for each in left]) == (200, ["ana", "new"])


async def test_only_an_administrator_can_make_a_listener_user_an_administrator(pair: Pair) -> None:
    """Otherwise an operator could log in as it, or lock one out by taking the name."""
    await Browser(pair.n1).data("POST", "/users", {"name": "root", "role": "admin"})
    operator = await Browser(pair.n1).data("POST", "/users", {"name": "ana", "role": "operate"})
    headers = {"authorization": f"Bearer ana:{operator['password']}"}
    body = {"addr": "127.0.0.1:3390", "user": "repl", "password": "p"}
    browser = Browser(pair.n1, TOKENS)
    for more, status in (({"admin": True}, 403), ({"user": "root"}, 403), ({}, 200)):
        reply = await browser.ask("PUT", "/binlog/server/start", json=body | more, headers=headers)
        assert reply.status_code == status


async def test_listener_user_password_is_changed_on_all_listeners_via_the_users_api(pair: Pair) -> None:
    """At all listeners that were started with it; only its rights belong to them."""
    browser = Browser(pair.n2)
    for member, port in ((pair.n1, 3390), (pair.n2, 3391)):
        body = {"addr": f"127.0.0.1:{port}", "user": "repl", "password": "p"}
        await Browser(member).data("PUT", "/binlog/server/start", body)
    told = await browser.data("PUT", "/users", {"name": "repl", "new_password": True})
    assert (told["role"], told["listener_of"]) == ("replication", ["n1", "n2"])
    servers = pair.shared.state.servers.values()
    assert all(matches_stored_password(server.users[0], told["password"]) for server in servers)
    refused = await browser.refused("PUT", "/users", {"name": "repl", "role": "admin"})
    assert refused == (409, "user repl is a listener's own")

    status, message = await browser.refused("DELETE", "/users", {"name": "repl"})
    assert (status, "was started with user repl" in message) == (409, True)
    for server in servers:
        server.users.insert(0, User(name="new"))
    assert [each["name"] for each in await browser.data("DELETE", "/users", {"name": "repl"})] == ["new"]


@pytest.fixture
def pair() -> Pair:
    return Pair()
