"""The leader's side of a promotion, and which server applications are sent to."""

from contextlib import AsyncExitStack
from dataclasses import replace

import httpx
import pytest
import trio
import trio.testing

from kingbus.admin.http.server import create_metrics_app
from kingbus.base.delay import own_delay
from kingbus.base.net.connection_limits import ConnectionLimiter
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.pb.command_pb2 import Promotion
from kingbus.failover.node.instances import DatabaseServerOperations
from kingbus.failover.node.proxies.primary_watch import PrimaryWatch
from kingbus.failover.node.proxies.questions import ProxyQuestions
from kingbus.failover.node.proxies.table import ProxyTable
from kingbus.failover.node.readiness import FIRST_REPORT_SECONDS_MAX
from kingbus.failover.node.server_routes import ServerRoutes
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.relay.source.monitor.monitor import ReplicationConnectionState
from tests.support.admin.api_client import Browser
from tests.support.admin.failover import CANDIDATES, FIRST, SECOND, THIRD, A
from tests.support.admin.fakes import Pair
from tests.support.admin.http_server import serving
from tests.support.admin.tokens import TOKENS

PROMOTION, FAILOVER = "/binlog/syncer/promotion", "/binlog/syncer/failover"
BEGIN = {"candidate": SECOND, "replaces": FIRST}
HEARD = ReplicationConnectionState(is_running=True)


@pytest.fixture
async def pair(nursery):
    """It hears FIRST, of whose commits nothing is known yet."""
    pair = Pair()
    await Browser(pair.n1).data("PUT", "/binlog/syncer/start", CANDIDATES | {"semi_sync": True})
    receiver = pair.n1.receiver
    choice = receiver.records.choice(pair.shared.state.source_config)
    choice.server_uuid, choice.is_new = A, False
    choice.semi_sync.update({"enabled": "ON", **LOSSLESS_SEMI_SYNC_SETTINGS})
    await receiver.records.store_source_choice(choice)
    receiver.now.status, receiver.now.address, receiver.session = "running", FIRST, HEARD
    for member in (pair.n1, pair.n2):
        nursery.start_soon(member.channel.source.reach.run)
    return pair


async def cut(pair, *members):
    """These members no longer reach FIRST, and what the leader knew before has expired."""
    pair.n1.receiver.session = ReplicationConnectionState(failures=1)
    for member in members:
        member.receiver.servers[FIRST] = lambda: None
    await trio.sleep(10)


async def primaries(browser):
    """The servers that a balancer sends applications to."""
    replies = {each: await browser.ask("GET", f"/primary/{each}") for each in (FIRST, SECOND)}
    assert {reply.status_code for reply in replies.values()} <= {200, 503}
    assert not any("10.0.0" in reply.text for reply in replies.values()), "anybody may ask"
    return [each for each, reply in replies.items() if reply.status_code == 200]


async def ruled_out(browser):
    """The servers that a balancer drops."""
    replies = {each: await browser.ask("GET", f"/primary/{each}") for each in (FIRST, SECOND)}
    return [at for at, reply in replies.items() if reply.headers.get("kingbus-code") == "not-primary"]


async def test_a_promotion_examines_once_and_audits_its_steps_at_its_end(pair, autojump_clock):
    browser, receiver = Browser(pair.n1), pair.n1.receiver
    receiver.servers[FIRST] = lambda: replace(receiver.info, server_uuid=A, read_only=True)
    record = await browser.data("POST", PROMOTION, BEGIN)
    receiver.checked.clear()
    await browser.data("PUT", FAILOVER, {"to": SECOND, "promotion": record["id"]})
    assert [address for address, _ in receiver.checked].count(SECOND) == 1
    assert pair.shared.state.audit[-1].action == f"POST {PROMOTION}"
    await browser.data("PUT", PROMOTION, {"id": record["id"], "state": "done"})
    actions = [line.action for line in pair.shared.state.audit]
    assert actions[-2:] == [f"PUT {FAILOVER}", f"PUT {PROMOTION}"]


async def test_a_leader_that_switches_or_gets_answers_does_not_doubt_itself(pair, autojump_clock):
    receiver, reach = pair.n1.receiver, pair.n1.channel.source.reach
    assert not reach.may_have_lost_source_link()
    receiver.session = ReplicationConnectionState()
    with receiver.suspend_replication():
        await trio.sleep(5)
        assert not reach.may_have_lost_source_link()
    receiver.start_progress_at = trio.current_time()
    await trio.sleep(1)
    assert not reach.may_have_lost_source_link()
    await trio.sleep(1)
    assert reach.may_have_lost_source_link()
    receiver.start_progress_at = trio.current_time()
    receiver.session = ReplicationConnectionState(failures=1, unanswered_attempts=1)
    assert reach.may_have_lost_source_link()


async def test_promotions_are_exclusive_and_cannot_be_called_off_after_the_source_switch(pair, autojump_clock):
    browser, replies = Browser(pair.n2), {}

    async def begin(candidate):
        body = BEGIN | {"candidate": candidate}
        replies[candidate] = await browser.ask("POST", PROMOTION, json=body)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(begin, SECOND)
        nursery.start_soon(begin, THIRD)
    (_, first), (status, other) = sorted((each.status_code, to) for to, each in replies.items())
    assert status == 409 and f"--to {first} --as" in replies[other].text
    record = replies[first].json()["data"]
    assert await browser.data("POST", PROMOTION, BEGIN | {"candidate": first}) == record
    assert (await browser.refused("PUT", FAILOVER, {"to": other}))[0] == 409

    def step(state):
        return "PUT", PROMOTION, {"id": record["id"], "state": state}

    for early in ("switched", "done", "called-off"):
        assert (await browser.refused(*step(early)))[0] == 409
    await browser.data("PUT", FAILOVER, {"to": first, "promotion": record["id"]})
    assert await browser.refused(*step("calling-off")) == (
        409,
        f"cannot record this step, because the promotion of {first} is switched",
    )
    next_one = {"candidate": other, "replaces": first}
    assert (await browser.refused("POST", PROMOTION, next_one))[0] == 409
    await browser.data(*step("done"))
    stale = next_one | {"replaces": FIRST}
    assert "has changed" in (await browser.refused("POST", PROMOTION, stale))[1]
    assert (await browser.data("POST", PROMOTION, next_one))["id"] != record["id"]


async def test_promotion_can_be_retried_if_the_candidate_cannot_be_made_writable(pair, autojump_clock):
    browser = Browser(pair.n1)
    first = (await browser.data("POST", PROMOTION, BEGIN))["id"]
    await browser.data("PUT", FAILOVER, {"to": SECOND, "promotion": first})
    following = {"candidate": THIRD, "replaces": SECOND, "abandons": first}
    assert (await browser.refused("POST", PROMOTION, following | {"abandons": first + 1}))[0] == 409
    second = (await browser.data("POST", PROMOTION, following))["id"]
    assert (await browser.refused("PUT", PROMOTION, {"id": first, "state": "done"}))[0] == 409
    for state in ("calling-off", "called-off"):
        record = await browser.data("PUT", PROMOTION, {"id": second, "state": state})
    assert (record["id"], record["state"], record["candidate"]) == (first, "switched", SECOND)


async def test_manual_promotion_keeps_the_failover_cooldown_and_refuses_a_server_mid_clone(pair):
    browser, last = Browser(pair.n1), Promotion(id=1, state="done", by_guard=True, time=1000)
    await pair.n1.receiver.records.update_source_choice(lambda choice: choice.promotion.CopyFrom(last))
    await browser.data("PUT", "/instances", {"address": THIRD, "role": "seeding"})
    assert "seeded" in (await browser.refused("POST", PROMOTION, BEGIN | {"candidate": THIRD}))[1]

    async def step(method, path, body):
        answer = await browser.data(method, path, body)
        view = await browser.data("POST", "/binlog/syncer/guard/report", {"name": "g"})
        assert view["seconds_since_failover"] > 86400, body  # neither ended nor begun again
        return answer

    own = (await step("POST", PROMOTION, BEGIN))["id"]
    for state in ("calling-off", "called-off"):
        await step("PUT", PROMOTION, {"id": own, "state": state})
    own = (await step("POST", PROMOTION, BEGIN))["id"]
    await step("PUT", FAILOVER, {"to": SECOND, "promotion": own})
    await step("PUT", PROMOTION, {"id": own, "state": "done"})
    await step("PUT", FAILOVER, {"to": THIRD})


async def test_called_off_promotion_rejects_further_failover_steps(pair):
    """The log keeps how the old source was at first, for whoever calls it off."""
    browser = Browser(pair.n1)
    own = {"id": (await browser.data("POST", PROMOTION, BEGIN))["id"]}
    for were_on in (["event_scheduler"], ["read_only", "super_read_only"]):
        fenced = {"address": FIRST, "were_on": were_on}
        await browser.data("PUT", PROMOTION, own | {"state": "begun", "fenced": fenced})
    late = "PUT", FAILOVER, {"to": SECOND, "promotion": own["id"]}
    record = await browser.data("PUT", PROMOTION, own | {"state": "calling-off"})
    assert [each["were_on"] for each in record["fenced"]] == [["event_scheduler"]]
    for refused in (late, ("PUT", FAILOVER, {"to": SECOND}), ("POST", PROMOTION, BEGIN)):
        assert (await browser.refused(*refused))[0] == 409
    await browser.data("PUT", PROMOTION, own | {"state": "called-off"})
    await browser.data("POST", PROMOTION, BEGIN)
    for refused in (late, ("PUT", PROMOTION, own | {"state": "calling-off"})):
        assert (await browser.refused(*refused))[0] == 409
    assert pair.shared.state.choice.address == FIRST


async def test_guard_may_promote_only_if_the_source_is_unreachable_and_no_commit_can_be_lost(pair, autojump_clock):
    browser, records = Browser(pair.n2), pair.n1.receiver.records
    begin = "POST", PROMOTION, BEGIN | {"by_guard": True, "is_lost": True}

    async def reach():
        view = await browser.data("POST", "/binlog/syncer/guard/report", {"name": "g"})
        return view["reach"], view["reached_by"]

    await records.update_source_choice(lambda choice: setattr(choice, "is_safe", True))
    assert (await browser.refused(*begin))[0] == 409 and await reach() == ("heard", [])
    await cut(pair, pair.n1)
    assert (await browser.refused(*begin))[0] == 409 and await reach() == ("reached", ["n2"])
    answering = pair.transport.reach.pop(pair.n2.node.id)
    await cut(pair, pair.n2)
    assert (await browser.refused(*begin))[0] == 409 and await reach() == ("unknown", [])
    pair.transport.reach[pair.n2.node.id] = answering
    await cut(pair)
    await records.update_source_choice(lambda choice: setattr(choice, "is_safe", False))
    assert "safe" in (await browser.refused(*begin))[1] and await reach() == ("lost", [])
    assert not pair.shared.state.choice.HasField("promotion")
    await records.update_source_choice(lambda choice: setattr(choice, "is_safe", True))
    maintenance = "PUT", "/binlog/syncer/maintenance", {"seconds": 3600}
    await browser.data(*maintenance)
    assert "maintenance" in (await browser.refused(*begin))[1]
    await records.update_source_choice(lambda choice: setattr(choice, "maintenance_until", 1))  # it has ended
    assert (await browser.data(*begin))["is_cut_off"]
    assert "under way" in (await browser.refused(*maintenance))[1]


@pytest.mark.parametrize("has_route", [True, False])
@pytest.mark.parametrize(
    ("stalls", "is_lost"),
    [([(0, 6)], False), ([(0, 6), (6.5, 12.5)], False), ([(0, 3), (4, 10)], False), ([(0, 7.5)], True)],
)
async def test_only_a_silence_longer_than_a_stall_loses_the_source(pair, autojump_clock, stalls, is_lost, has_route):
    began, states = trio.current_time(), set()

    async def network():
        await trio.lowlevel.checkpoint()
        if any(start <= trio.current_time() - began < end for start, end in stalls):
            if not has_route:
                raise SourceUnreachableError("no route to host")
            await trio.sleep_forever()

    pair.n1.receiver.network = pair.n2.receiver.network = network
    pair.n1.receiver.session = ReplicationConnectionState(failures=1)
    while trio.current_time() < began + 20:
        states.add(last := (await pair.n1.channel.source.reach.now(seconds=0.5)).state)
        await trio.sleep(0.1)
    assert ("lost" in states, last) == (is_lost, "reached")


async def test_the_nodes_own_stall_is_not_held_against_the_source(pair, nursery, autojump_clock):
    nursery.start_soon(own_delay.watch, lambda _now: None)
    reach = pair.n1.channel.source.reach
    pair.n1.receiver.network = pair.n2.receiver.network = trio.sleep_forever
    pair.n1.receiver.session = ReplicationConnectionState(failures=1)
    assert (await reach.now(seconds=2)).state == "unknown"
    autojump_clock.jump(10)
    assert (await reach.now(seconds=2)).state == "unknown"
    await trio.sleep(5)
    assert (await reach.now(seconds=2)).state == "lost"


async def test_dead_instance_is_reported_until_it_returns_or_is_removed(pair, nursery, autojump_clock):
    browser, receiver = Browser(pair.n2), pair.n1.receiver
    nursery.start_soon(pair.n1.subject(DatabaseServerOperations).watch.run)
    named, known = {"address": "db9:3306"}, receiver.info
    await browser.data("PUT", "/instances", named | {"identity": known.server_uuid})

    async def problems(info, seconds):
        receiver.servers["db9:3306"] = lambda: info
        await trio.sleep(seconds)
        status = await browser.data("GET", "/binlog/syncer/status")
        return [each["code"] for each in status["problems"]]

    assert await problems(None, 5) == []
    assert await problems(None, 15) == ["instance-down"]
    assert await problems(known, 5) == []
    assert not any(each["promotable"] for each in await browser.data("GET", "/instances"))
    await browser.data("PUT", "/instances", named | {"may_promote": True})
    rows = {each["address"]: each for each in await browser.data("GET", "/instances")}
    assert rows["db9:3306"]["hint"] == (
        "no guard has checked this server yet; if no guard runs, start one: kingbus source guard --as USER"
    )
    assert await problems(replace(known, server_uuid=A), 5) == ["instance-replaced"]
    await browser.data("DELETE", "/instances", named)
    assert await problems(None, 20) == []
    assert (await browser.refused("DELETE", "/instances", named))[0] == 404
    assert (await browser.refused("DELETE", "/instances", {"address": FIRST}))[0] == 409


async def test_dead_old_source_is_reported_down_after_failover_until_it_responds(pair, nursery, autojump_clock):
    browser, receiver = Browser(pair.n2), pair.n1.receiver

    async def down():
        status = await browser.data("GET", "/binlog/syncer/status")
        return [each["step"] for each in status["problems"] if each["code"] == "instance-down"]

    await receiver.records.update_source_choice(lambda choice: setattr(choice, "is_safe", True))
    await cut(pair, pair.n1, pair.n2)
    begun = await browser.data("POST", PROMOTION, BEGIN | {"by_guard": True, "is_lost": True})
    await browser.data("PUT", FAILOVER, {"to": SECOND, "promotion": begun["id"]})
    await browser.data("PUT", PROMOTION, {"id": begun["id"], "state": "done"})
    (action,) = await down()
    assert action.startswith(f"start the database server at {FIRST}")
    rows = await browser.data("GET", "/instances?compare=false")
    assert {each["address"]: each["verdict"] for each in rows}[FIRST] == "unreachable"

    nursery.start_soon(pair.n1.subject(DatabaseServerOperations).watch.run)
    for _ in range(15):
        await trio.sleep(1)
        assert await down() == [action]
    receiver.servers[FIRST] = lambda: replace(receiver.info, server_uuid=A)
    await trio.sleep(5)
    assert await down() == []


async def test_former_address_that_leads_to_the_source_is_not_offered_for_seeding(pair, nursery, autojump_clock):
    browser, receiver = Browser(pair.n2), pair.n1.receiver
    await browser.data("PUT", FAILOVER, {"to": SECOND, "accept_loss": True})
    await browser.data("PUT", "/instances", {"address": FIRST, "identity": A})
    receiver.servers[FIRST] = lambda: replace(receiver.info, server_uuid=pair.shared.state.choice.server_uuid)
    nursery.start_soon(pair.n1.subject(DatabaseServerOperations).watch.run)
    await trio.sleep(5)
    status = await browser.data("GET", "/binlog/syncer/status")
    steps = [each["step"] for each in status["problems"] if each["code"] == "instance-replaced"]
    hints = [each["hint"] for each in status["instances"] if each["address"] == FIRST]
    assert steps == hints == [f"kingbus instance remove {FIRST}"]


async def test_primary_health_check_passes_only_for_the_current_writable_source(pair, autojump_clock):
    browser, receiver = Browser(pair.n2), pair.n1.receiver
    assert await primaries(browser) == [FIRST]
    assert (await browser.ask("GET", "/primary/a b:x")).status_code == 503
    receiver.session = replace(HEARD, read_only=True)
    assert await primaries(browser) == [] and await ruled_out(browser) == [FIRST, SECOND]
    await cut(pair, pair.n1)
    assert await primaries(browser) == [FIRST], "another member reaches it"
    answering = pair.transport.reach.pop(pair.n2.node.id)
    await cut(pair)
    assert await primaries(browser) == [] and await ruled_out(browser) == [SECOND]
    pair.transport.reach[pair.n2.node.id] = answering
    await cut(pair, pair.n2)
    assert await primaries(browser) == [] and await ruled_out(browser) == [FIRST, SECOND]

    own = (await browser.data("POST", PROMOTION, BEGIN))["id"]
    await browser.data("PUT", FAILOVER, {"to": SECOND, "promotion": own})
    receiver.session = HEARD
    assert await primaries(browser) == []
    await browser.data("PUT", PROMOTION, {"id": own, "state": "done"})
    assert await primaries(browser) == [SECOND]
    pair.shared.leader_id = 0
    assert await primaries(browser) == await primaries(Browser(pair.n1)) == []
    assert FIRST not in await ruled_out(Browser(Pair().n1)), "a new cluster knows of no source"
    assert SECOND not in await ruled_out(browser)


async def test_primary_health_check_needs_no_token_and_works_on_the_metrics_port(pair):
    admin = Browser(pair.n2, TOKENS)._app
    for app in (admin, create_metrics_app(None, admin)):
        transport = httpx.ASGITransport(app=app)
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
            for method in ("GET", "HEAD", "OPTIONS"):
                replies = [await client.request(method, f"/primary/{at}") for at in (FIRST, SECOND)]
                assert [reply.status_code for reply in replies] == [200, 503], method


async def test_more_waiting_proxies_than_the_port_holds_leave_room_for_checks(pair, nursery):
    primaries, limits = pair.n2.subject(ServerRoutes).primaries, PortConnectionLimits.from_open_files_limit(1024)
    watch, others = PrimaryWatch(primaries), create_metrics_app(None, Browser(pair.n2)._app)
    nursery.start_soon(watch.run, trio.Event())
    app = ProxyQuestions(others, ProxyTable(), primaries, watch, waiting_max=limits.waiting_questions)
    async with serving(ConnectionLimiter("metrics", limits.metrics), app) as address, AsyncExitStack() as stack:
        for _ in range(2 * limits.metrics.total):
            proxy = await stack.enter_async_context(await trio.open_tcp_stream(address.host, address.port))
            await proxy.send_all(f"GET /primary/{FIRST}?known={FIRST} HTTP/1.0\r\n\r\n".encode())
            await trio.testing.wait_all_tasks_blocked(0.005)
        async with httpx.AsyncClient(base_url=f"http://{address}", timeout=60, trust_env=False) as client:
            assert (await client.get("/health")).status_code == 200
            assert (await client.get(f"/primary/{FIRST}")).status_code == 200
            denial = await client.get("/primary/none:1")
            assert denial.headers["kingbus-code"] == "not-primary" and "not the source" in denial.text
            assert (await client.get(f"/primary/{FIRST}?known=a%0d%0ab")).status_code == 400
            assert (await client.get(f"/primary/{FIRST}?known=&channel=other")).status_code == 404
            assert (await client.get(f"/primary/{SECOND},{FIRST}?known=")).headers["kingbus-primary"] == FIRST
    assert PortConnectionLimits.from_open_files_limit(20_000).waiting_questions >= 2 * 1000
    assert PortConnectionLimits.from_open_files_limit(25_000).waiting_questions >= 2 * 1400


async def test_a_guard_confirms_an_action_at_once_and_without_leaving_a_report(pair, autojump_clock):
    browser, path = Browser(pair.n2), "/binlog/syncer/guard/report"
    await browser.data("POST", path, {"name": "g", "source": FIRST, "candidate": SECOND})
    until = await browser.data("PUT", "/binlog/syncer/maintenance", {"seconds": 60})
    with trio.fail_after(0.9):  # The long poll would take a second of the simulated clock.
        latest = await browser.data("POST", path, {"name": "(confirmation)", "is_leaving": True})
    assert (latest["maintenance_until"], latest["guards"]) == (until, ["g"])


async def test_the_leader_follows_facts_that_repeat_and_change(pair):
    browser, dialect = Browser(pair.n2), ReplicationSqlDialect.from_version_string("8.4.2")
    facts = DatabaseServerFacts(address=SECOND, dialect=dialect, uuid="b", server_id=2, executed=GtidSet())
    for version in ("8.4.2", "8.4.2", "8.4.3", "8.4.2"):
        body = {"name": "g", "facts": {SECOND: replace(facts, version=version).to_json()}}
        view = await browser.data("POST", "/binlog/syncer/guard/report", body)
        assert [each["version"] for each in view["instances"] if each["address"] == SECOND] == [version]


async def test_a_new_leader_gives_the_guards_time_to_report(pair, mock_clock):
    # A clock that jumps by itself would use up that time while a reply is made in a thread.
    browser = Browser(pair.n1)

    async def failover():
        return (await browser.data("GET", "/binlog/syncer/status"))["failover"]

    assert "no guard runs" in (await failover())["obstacle"]
    await browser.data("PUT", "/binlog/syncer/guard", {"is_guarded": True})
    found = await failover()
    assert found["guards_unknown"] and "no guard runs" not in found["obstacle"]
    mock_clock.jump(FIRST_REPORT_SECONDS_MAX + 1)
    found = await failover()
    assert not found["guards_unknown"] and "no guard runs" in found["obstacle"]
