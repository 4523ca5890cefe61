"""Taking another source, and accepting a gap, as requests of the admin API."""

from dataclasses import replace
from typing import Any

import pymysql
import pytest
import trio.testing

from kingbus.admin.api.errors import SourceRefusedError
from kingbus.admin.channels.models import ChangeSource, Failover
from kingbus.admin.channels.source_switch import SourceFailover
from kingbus.base.pb.command_pb2 import Command, ReceiverSession, SourceChoice, SourceConfig
from kingbus.cluster.node.errors import ProposalLeadershipLostError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.wire.driver_errors import translate_pymysql_error
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.history import DivergenceKind, differing
from kingbus.relay.state.divergence import DivergedSources
from kingbus.transport.errors import PeerUnreachableError
from tests.support.admin.api_client import SOURCE, Browser
from tests.support.admin.failover import ACCEPT_GAP, CANDIDATES, FIRST, SECOND, THIRD, A, started
from tests.support.admin.fakes import Pair

B = "51e89af9-e4f4-11f1-8609-02fc00000001"
GIVE_UP = "/binlog/syncer/give-up"
FAILOVER = "/binlog/syncer/failover"


@pytest.fixture
def pair() -> Pair:
    return Pair()


def stored(pair: Pair) -> SourceConfig:
    config = pair.shared.state.source_config
    assert config is not None
    return config


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_failover_switches_to_the_next_candidate_or_a_given_address(pair: Pair, asked: str) -> None:
    """It comes first; the others stay behind it, in their order, and so does everything else."""
    await started(pair)
    before = stored(pair)
    browser = Browser(getattr(pair, asked))

    found = await browser.data("PUT", FAILOVER, {})
    assert found == {"mysql_addr": SECOND, "notes": []}
    assert list(stored(pair).addresses) == [SECOND, FIRST, THIRD]
    assert pair.n1.receiver.checked[1] == (SECOND, "hunter2")
    assert (pair.shared.state.choice.address, pair.shared.state.choice.reason) == (SECOND, "failover")

    await browser.data("PUT", FAILOVER, {"to": "10.0.0.99:3306"})
    assert list(stored(pair).addresses) == ["10.0.0.99:3306", SECOND, FIRST, THIRD]
    assert stored(pair).started and stored(pair).password == before.password
    assert stored(pair).server_id == before.server_id


def estate(pair: Pair, *, old: str | None = "1-5", new: str = "1-5", lags: int = 0, **of_new: Any) -> None:
    """The relay has A:1-5 of FIRST, which is read-only, or lost if `old` is None. SECOND is its replica, and has `new`
    after it was asked `lags` times.
    """
    hold(pair, f"{A}:1-5")
    state, receiver = pair.shared.state, pair.n1.receiver
    state.source = ReceiverSession(source_uuid=A, source_address=FIRST)
    standby, left = replace(receiver.info, read_only=True), [lags]

    def first() -> Any:
        return old and replace(standby, server_uuid=A, gtid_executed=GtidSet.parse(f"{A}:{old}"))

    def second() -> Any:
        left[0] -= 1
        has = GtidSet.parse(f"{A}:{'1' if left[0] >= 0 else new}")
        return replace(standby, **{"server_uuid": B, "gtid_executed": has, **of_new})

    receiver.servers = {FIRST: first, SECOND: second, THIRD: lambda: None}


async def refusal(browser: Browser) -> tuple[int, str]:
    """Status, message and hint of a failover to SECOND."""
    reply = await browser.ask("PUT", FAILOVER, json={"to": SECOND})
    return reply.status_code, reply.text


async def test_failover_reply_notes_when_the_receiver_cannot_connect_to_the_new_source(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    """The choice is in the log all the same, with the old source as retired."""
    browser = await started(pair)
    estate(pair, read_only=False)
    pair.n1.receiver.connects = False
    (note,) = (await browser.data("PUT", FAILOVER, {"to": SECOND}))["notes"]
    assert f"no session with {SECOND} has begun" in note
    choice = pair.shared.state.choice
    assert (choice.server_uuid, [(each.address, each.server_uuid) for each in choice.retired]) == (B, [(FIRST, A)])


async def test_failover_to_a_read_only_server_prints_the_promote_command(pair: Pair) -> None:
    """That is for the operator to do; the answer says how."""
    browser = await started(pair)
    pair.n1.receiver.info = replace(pair.n1.receiver.info, read_only=True)
    found = await browser.data("PUT", FAILOVER, {"to": THIRD})
    assert f"kingbus source failover --to {THIRD} --as USER" in found["notes"][0]


async def test_failover_discards_transactions_unique_to_the_old_source_only_on_request(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    browser = await started(pair)
    estate(pair, old="1-7", read_only=False)
    status, message = await refusal(browser)
    assert (status, f"{A}:6-7" in message, "--accept-loss" in message) == (502, True, True)
    (found,) = await browser.data("GET", f"/binlog/syncer/candidates?to={SECOND}")
    assert (found["verdict"], found["code"]) == ("behind", "undrained")
    assert stored(pair).addresses[0] == FIRST
    found = await browser.data("PUT", FAILOVER, {"to": SECOND, "accept_loss": True})
    assert f"{A}:6-7" in found["notes"][0]


async def test_failover_is_refused_while_the_old_source_takes_writes(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    """Even if relay and candidate have everything whenever they are asked."""
    browser = await started(pair)
    estate(pair, new="1-100")
    receiver, numbers = pair.n1.receiver, iter(range(6, 100))
    old = replace(receiver.servers[FIRST](), read_only=False)
    receiver.servers[FIRST] = lambda: replace(old, gtid_executed=GtidSet.parse(f"{A}:1-{next(numbers)}"))
    status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND})
    assert (status, "still being written to" in message) == (502, True)


async def test_failover_does_not_treat_too_many_connections_as_a_dead_old_source(pair: Pair) -> None:
    def busy() -> None:
        raise translate_pymysql_error(FIRST, pymysql.err.OperationalError(1040, "Too many connections"))

    browser = await started(pair)
    estate(pair)
    pair.n1.receiver.servers[FIRST] = busy
    status, message = await refusal(browser)
    assert (status, "Too many connections" in message, "--accept-loss" in message) == (502, True, True)


async def test_failover_is_refused_and_names_a_candidate_with_more_transactions(pair: Pair) -> None:
    browser = await started(pair)
    estate(pair, old=None)
    receiver = pair.n1.receiver
    receiver.servers[THIRD] = lambda: replace(receiver.info, gtid_executed=GtidSet.parse(f"{A}:1-8"))
    status, message = await refusal(browser)
    assert (status, f"{A}:6-8" in message, f"--to {THIRD}" in message) == (502, True, True)
    await browser.data("PUT", FAILOVER, {"to": THIRD})


async def test_errant_transactions_are_accepted_only_on_request(pair: Pair) -> None:
    browser = await started(pair)
    estate(pair, old=None, new=f"1-5,{B}:1-2")
    for accepted in ("", f"{B}:1"):
        status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND, "accept_errant": accepted})
        assert (status, "errant" in message) == (502, True)
    await browser.data("PUT", FAILOVER, {"to": SECOND, "accept_errant": f"{B}:1-2"})
    assert GtidSet.decode(pair.shared.state.choice.accepted) == GtidSet.parse(f"{B}:1-2")


async def test_transactions_to_be_discarded_are_still_served_until_the_failover(pair: Pair) -> None:
    """Until then the source has it, and so replicas must get it."""
    browser = await started(pair)
    estate(pair, old=None, new="1-4", read_only=False)
    status, message = await refusal(browser)
    assert (status, f"kingbus source give-up {A}:5" in message) == (502, True)
    assert (await browser.refused("PUT", GIVE_UP, {"gtid_set": f"{A}:4-5"}))[0] == 409
    for _ in range(2):
        await browser.data("PUT", GIVE_UP, {"gtid_set": f"{A}:5"})
    assert not pair.shared.state.accepted_lost_gtids
    await browser.data("PUT", FAILOVER, {"to": SECOND})
    assert pair.shared.state.accepted_lost_gtids == GtidSet.parse(f"{A}:5")


async def test_discarding_transactions_is_refused_while_a_replica_is_receiving_them(pair: Pair) -> None:
    browser = await started(pair)
    estate(pair, new="1-4")
    pair.n1.receiver.attached = {B}
    status, message = await browser.refused("PUT", GIVE_UP, {"gtid_set": f"{A}:5"})
    assert (status, "is getting them" in message) == (409, True)


async def test_old_source_is_still_marked_as_replaced_after_leaving_the_candidate_list(pair: Pair) -> None:
    browser = await started(pair)
    estate(pair)
    await browser.data("PUT", FAILOVER, {"to": SECOND})
    route = "/binlog/syncer/candidates"
    assert (await browser.refused("DELETE", route, {"mysql_addr": SECOND}))[0] == 409
    await browser.data("DELETE", route, {"mysql_addr": FIRST})
    assert list(stored(pair).addresses) == [SECOND, THIRD]
    assert [each.server_uuid for each in pair.shared.state.choice.retired] == [A]


async def test_failover_waits_for_a_lagging_candidate_with_the_receiver_paused(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    """With the receiver stopped: what the relay has does not grow meanwhile."""
    browser = await started(pair)
    estate(pair, lags=5)
    await browser.data("PUT", FAILOVER, {"to": SECOND})
    assert stored(pair).started and stored(pair).addresses[0] == SECOND
    assert not pair.n1.receiver.holds


async def test_failover_is_refused_if_the_new_source_does_not_catch_up(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    """502 with the set; the receiver is told to go on where it pulled before."""
    browser = await started(pair)
    estate(pair, lags=1000)
    status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND})
    assert (status, f"{A}:2-5" in message) == (502, True)
    assert list(stored(pair).addresses) == [FIRST, SECOND, THIRD]
    assert stored(pair).started


class Steps:
    """A failover whose every step is noted, and that is cut short before or behind one of them."""

    def __init__(self, pair: Pair, cut: int) -> None:
        self.pair, self.cut, self.at = pair, cut, 0
        self.logged: list[SourceConfig] = []
        self.held_at: list[tuple[str, bool]] = []
        self.scope = trio.CancelScope()
        receiver = pair.n1.receiver
        self._check, receiver.halts = receiver.candidates.examine_server, lambda: self.step("halt")
        receiver.candidates.examine_server = self.check  # type: ignore[method-assign]

    async def step(self, what: str) -> None:
        self.held_at.append((what, self.pair.n1.receiver.holds > 0))
        self.reach()
        await trio.lowlevel.checkpoint()

    def reach(self) -> None:
        self.at += 1
        if self.at == self.cut:
            self.end()

    def end(self) -> None:
        raise ProposalLeadershipLostError("leadership was lost")

    async def check(self, *arguments: Any, **options: Any) -> Any:
        await self.step("check")
        try:
            return await self._check(*arguments, **options)
        finally:
            self.reach()

    async def propose(self, command: Command) -> None:
        await self.step("propose")
        self.pair.shared.index += 1
        self.pair.shared.state.apply(self.pair.shared.index, command)
        self.logged.append(command.source_config)
        self.reach()

    async def run(self) -> None:
        pair = self.pair
        failover = SourceFailover(relay=pair.n1.node, receiver=pair.n1.receiver, propose=self.propose)
        with self.scope:
            await failover.fail_over(stored(pair), "hunter2", Failover(to=SECOND))


class GivenUp(Steps):
    """It ends as who asked for it goes away."""

    def end(self) -> None:
        self.scope.cancel()


@pytest.mark.parametrize("kind", [Steps, GivenUp])
async def test_failover_interrupted_at_any_step_leaves_the_receiver_running(
    kind: type[Steps], autojump_clock: trio.testing.MockClock
) -> None:
    """Whoever leads next finds in the log, at each moment, that it is to pull, from the old source or from the new one.
    What holds the receiver meanwhile is gone with who asked for it.
    """
    cut, is_whole = 1, False
    while not is_whole:
        pair = Pair()
        await started(pair)
        estate(pair, lags=4)
        steps = kind(pair, cut)
        is_whole = False
        try:
            await steps.run()
            is_whole = not steps.scope.cancelled_caught and steps.at < cut
        except ProposalLeadershipLostError:
            pass
        assert all(config.started for config in [*steps.logged, stored(pair)])
        assert list(stored(pair).addresses) in ([FIRST, SECOND, THIRD], [SECOND, FIRST, THIRD])
        assert pair.n1.receiver.records.choice(stored(pair)).address in {FIRST, SECOND}
        assert not pair.n1.receiver.holds
        cut += 1
    assert cut > 10, "all of them were there"
    assert stored(pair).addresses[0] == SECOND
    # The first look at the candidate changes nothing, and the old source needs no draining.
    assert steps.held_at[:3] == [("check", False), ("halt", True), ("propose", True)]
    assert all(is_held for _, is_held in steps.held_at[1:])


async def test_failover_aborts_if_another_leader_changed_the_source_config(
    pair: Pair, autojump_clock: trio.testing.MockClock
) -> None:
    """It waits for a candidate, loses the lead and gets it back: the receiver was stopped."""
    browser = await started(pair)
    receiver = pair.n1.receiver
    estate(pair, lags=20)
    async with trio.open_nursery() as nursery:

        async def told() -> None:
            while len(receiver.checked) < 12:  # noqa: ASYNC110 - on the mock clock
                await trio.sleep(0.01)
            stopped = SourceConfig()
            stopped.CopyFrom(stored(pair))
            stopped.started = False
            pair.shared.index += 1
            pair.shared.state.apply(pair.shared.index, Command(source_config=stopped))

        nursery.start_soon(told)
        status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND})
    assert (status, "changed meanwhile" in message) == (409, True)
    assert not stored(pair).started and stored(pair).addresses[0] == FIRST
    assert pair.shared.state.choice is None


async def test_failover_to_a_server_that_fails_the_source_check_changes_no_state(pair: Pair) -> None:
    """Before the receiver is stopped."""
    browser = await started(pair)
    changes = pair.shared.changes
    pair.n1.receiver.refusal = f"the source has purged transactions that the relay lacks: {A}:1-2"
    found = await browser.refused("PUT", FAILOVER, {"to": SECOND})
    assert found == (502, pair.n1.receiver.refusal)
    assert pair.shared.changes == changes


async def test_failover_is_refused_with_no_source_no_candidate_or_the_current_source_as_target(pair: Pair) -> None:
    """Nothing stored, nobody else to take, and the source that it is."""
    browser = Browser(pair.n1)
    assert (await browser.refused("PUT", FAILOVER, {}))[0] == 409
    await browser.data("PUT", "/binlog/syncer/start", SOURCE)
    pair.n1.receiver.now.status, pair.n1.receiver.now.address = "running", FIRST
    assert (await browser.refused("PUT", FAILOVER, {}))[0] == 400
    status, message = await browser.refused("PUT", FAILOVER, {"to": FIRST})
    assert (status, "already" in message) == (409, True)
    assert (await browser.refused("PUT", FAILOVER, {"to": "x:y"}))[0] == 400


async def test_an_empty_relay_without_gtids_needs_no_place_and_takes_no_gtid_set(pair: Pair) -> None:
    browser = Browser(pair.n1)
    await browser.data("PUT", "/binlog/syncer/start", {**CANDIDATES, "mode": "position"})
    pair.n1.receiver.now.address = FIRST
    changes = pair.shared.changes
    status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND})
    assert (status, "needs no place" in message) == (409, True)
    status, message = await browser.refused("PUT", FAILOVER, {"to": SECOND, "accept_errant": f"{A}:1"})
    assert (status, "FILE:POSITION" in message) == (400, True)
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:1"})
    assert (status, "needs a place" in message) == (409, True)
    assert pair.shared.changes == changes


def hold(pair: Pair, executed: str) -> None:
    """As if the relay had received that."""
    pair.shared.state.executed = GtidSet.parse(executed)
    pair.shared.state.names_used.add("binlog.000001", 1)


async def test_accepting_a_gap_requires_the_exact_missing_gtid_set(pair: Pair) -> None:
    """In the log, and the receiver tries at once; any other set would lose what is still there."""
    browser = await started(pair)
    hold(pair, f"{A}:1-5")
    pair.n1.receiver.now.status = "error"
    pair.n1.receiver.info = replace(
        pair.n1.receiver.info, gtid_executed=GtidSet.parse(f"{A}:1-20"), gtid_purged=GtidSet.parse(f"{A}:1-9")
    )
    for wrong in (f"{A}:6-10", f"{A}:6-8", f"{A}:1-5"):
        status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": wrong})
        assert (status, f"{A}:6-9" in message) == (409, True), message
    assert (await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": "yesterday"}))[0] == 400
    assert (await browser.refused("PUT", ACCEPT_GAP, {}))[0] == 400

    config = stored(pair)
    assert await browser.data("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"}) == ""
    assert pair.shared.state.accepted_gap == GtidSet.parse(f"{A}:6-9")
    assert pair.shared.state.executed == GtidSet.parse(f"{A}:1-9")
    assert stored(pair) is not config, "applied anew: a receiver that waits for an operator goes on"
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"})
    assert (status, "purged nothing" in message) == (409, True)
    status, message = await browser.refused("PUT", GIVE_UP, {"gtid_set": f"{A}:6-9"})
    assert (status, "accepted as a gap" in message) == (409, True), "replicas would pass it"


async def test_a_mariadb_gap_extends_to_the_last_purged_gtid_of_each_domain(pair: Pair) -> None:
    """What lies between two numbers of a domain nobody needs to have, nor a domain that is over."""
    pair.n1.receiver.info = replace(
        pair.n1.receiver.info,
        version="10.11.18-MariaDB",
        gtid_executed=GtidSet.parse("0-1-20,1-1-7"),
        gtid_purged=GtidSet.parse("0-1-9,1-1-3"),
    )
    browser = Browser(pair.n1)
    await browser.data("PUT", "/binlog/syncer/start", {**CANDIDATES, "flavor": "mariadb"})
    pair.n1.receiver.now.status = "error"
    hold(pair, "0-1-5,1-1-2..4,7-1-8")
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": "0-1-10"})
    assert (status, "is 0-1-6..9" in message) == (409, True), message
    assert await browser.data("PUT", ACCEPT_GAP, {"gtid_set": "0-1-9"}) == ""
    assert pair.shared.state.executed == GtidSet.parse("0-1-9,1-1-2..4,7-1-8")


async def test_accepting_a_gap_is_refused_while_the_receiver_uses_another_source(pair: Pair) -> None:
    """It has what the first one has purged, and may be about to send it."""
    browser = await started(pair)
    hold(pair, f"{A}:1-5")
    pair.n1.receiver.now.address = SECOND
    pair.n1.receiver.info = replace(
        pair.n1.receiver.info, gtid_executed=GtidSet.parse(f"{A}:1-20"), gtid_purged=GtidSet.parse(f"{A}:1-9")
    )
    changes = pair.shared.changes
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"})
    assert (status, f"pulls from {SECOND}" in message) == (409, True)
    assert pair.shared.changes == changes and not pair.shared.state.accepted_gap


async def test_transactions_missing_on_the_new_source_can_be_discarded(pair: Pair) -> None:
    """It took over without that, and has others in its place. What it wrote since becomes a gap, so replicas with the
    old rows are refused.
    """
    browser = await started(pair)
    hold(pair, f"{A}:1-5")
    state, info = pair.shared.state, pair.n1.receiver.info
    state.source = ReceiverSession(source_uuid=A)
    lost = GtidSet.parse(f"{A}:4-5")
    told = differing(replace(info, address=SECOND), DivergenceKind.REPLACED, lost)
    state.differing = DivergedSources([told])
    now = f"{A}:1-5,{info.server_uuid}:1-3"
    pair.n1.receiver.info = replace(info, gtid_executed=GtidSet.parse(now))
    wanted = {"gtid_set": str(lost)}
    status, _ = await browser.refused("PUT", ACCEPT_GAP, wanted)
    assert status == 409, "the relay pulls from the first one"

    pair.n1.receiver.now.status = "error"
    assert await browser.data("PUT", ACCEPT_GAP, wanted) == ""
    assert state.accepted_gap == GtidSet.parse(f"{info.server_uuid}:1-3")
    assert not state.differing


def lose_one_answer(pair: Pair, *, arrived: bool) -> None:
    """The leader dies under the next forwarded request, before or after it did it."""

    def dies(_target: int) -> None:
        pair.transport.before = pair.transport.after = lambda _target: None
        raise PeerUnreachableError("the connection was closed", was_sent=True)

    if arrived:
        pair.transport.after = dies
    else:
        pair.transport.before = dies


@pytest.mark.parametrize("arrived", [True, False])
async def test_failover_retried_after_a_lost_reply_is_applied_once(pair: Pair, arrived: bool) -> None:
    """To an address it is repeated, and done if it was done; the next one of several is not taken again, or the one
    after it would be.
    """
    await started(pair)
    browser = Browser(pair.n2)
    lose_one_answer(pair, arrived=arrived)
    found = await browser.data("PUT", FAILOVER, {"to": SECOND})
    assert found == {"mysql_addr": SECOND, "notes": []}
    assert list(stored(pair).addresses) == [SECOND, FIRST, THIRD] and stored(pair).started

    pair.n1.receiver.now.address = SECOND
    lose_one_answer(pair, arrived=arrived)
    assert await browser.data("PUT", FAILOVER, {"to": SECOND}) == found, "it pulls from there"

    lose_one_answer(pair, arrived=arrived)
    status, message = await browser.refused("PUT", FAILOVER, {})
    assert (status, "answer is missing" in message) == (503, True)
    # Behind the second comes the first; it was taken once if the request arrived.
    assert list(stored(pair).addresses) == ([FIRST, SECOND, THIRD] if arrived else [SECOND, FIRST, THIRD])


@pytest.mark.parametrize("arrived", [True, False])
async def test_retried_request_to_accept_a_gap_is_applied_once(pair: Pair, arrived: bool) -> None:
    """And a refusal for another reason is told."""
    await started(pair)
    hold(pair, f"{A}:1-5")
    pair.n1.receiver.now.status = "error"
    pair.n1.receiver.info = replace(
        pair.n1.receiver.info, gtid_executed=GtidSet.parse(f"{A}:1-20"), gtid_purged=GtidSet.parse(f"{A}:1-9")
    )
    browser = Browser(pair.n2)
    lose_one_answer(pair, arrived=arrived)
    assert (await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-8"}))[0] == 409
    lose_one_answer(pair, arrived=arrived)
    assert await browser.data("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:6-9"}) == ""
    assert pair.shared.state.accepted_gap == GtidSet.parse(f"{A}:6-9")


async def test_accepting_a_gap_is_refused_on_an_empty_relay(pair: Pair) -> None:
    """It begins where start-from says."""
    browser = await started(pair)
    status, message = await browser.refused("PUT", ACCEPT_GAP, {"gtid_set": f"{A}:1"})
    assert (status, "empty" in message) == (409, True)


@pytest.mark.parametrize(
    ("version", "source", "relay", "missing"),
    [
        ("9.7.4", f"{A}:1-9", f"{A}:1-3:5-8", f"{A}:4:9"),
        ("10.11.18-MariaDB", "0-1-9,0-2-7", "0-1-1..5:8..9,0-2-6..7", ""),
        ("10.11.18-MariaDB", "0-1-9,0-2-7,1-2-2", "0-1-1..5,0-2-6..7", "0-1-6..9,1-2-2"),
    ],
)
def test_mariadb_sequence_numbers_used_by_another_server_id_are_not_reported_missing(
    pair: Pair, version: str, source: str, relay: str, missing: str
) -> None:
    """MariaDB tells the last number of each server; MySQL's sets are exact."""
    info = replace(pair.n1.receiver.info, version=version, gtid_executed=GtidSet.parse(source))
    assert str(create_server_gtid_comparer(info).find_gtids_missing_at_relay(GtidSet.parse(relay))) == missing


async def test_restarting_a_node_with_the_old_source_option_does_not_undo_a_failover(pair: Pair) -> None:
    """`kingbus run --source` still names the old source."""
    browser = Browser(pair.n1)
    await browser.data("PUT", "/binlog/syncer/start", SOURCE)
    arguments = stored(pair)
    estate(pair)
    await browser.data("PUT", FAILOVER, {"to": SECOND})
    await pair.n1.channel.source.apply_command_line(arguments, "hunter2")
    assert pair.shared.state.choice.address == SECOND


async def test_new_source_password_is_verified_against_the_current_source(pair: Pair) -> None:
    """Not at the first address, which is lost."""
    browser = await started(pair)
    estate(pair, old=None)
    await pair.n1.receiver.records.store_source_choice(SourceChoice(address=SECOND, server_uuid=B))
    await browser.data("PUT", "/binlog/syncer/password", {"mysql_password": "another"})
    assert pair.n1.receiver.checked[-1] == (SECOND, "another")


def time_out(pair: Pair) -> None:
    pair.shared.state.choice = SourceChoice(
        number=1, address=FIRST, server_uuid=A, semi_sync={"enabled": "ON"}, unsafe="it timed out"
    )


@pytest.mark.parametrize(
    ("has_semi_sync", "old", "is_promoted", "is_refused"),
    [
        (True, None, False, True),
        (True, None, True, True),
        (True, "1-5", False, False),
        (False, None, False, True),
        (False, None, True, False),
    ],
)
async def test_a_lost_source_with_commits_of_its_own_is_left_only_on_request(
    pair: Pair, *, has_semi_sync: bool, old: str | None, is_promoted: bool, is_refused: bool
) -> None:
    browser = await started(pair)
    estate(pair, old=old, read_only=not is_promoted)
    stored(pair).semi_sync = has_semi_sync
    time_out(pair)
    if is_refused:
        status, message = await refusal(browser)
        assert (status, "it timed out" in message, f"--to {SECOND} --accept-loss" in message) == (502, True, True)
    await browser.data("PUT", FAILOVER, {"to": SECOND, "accept_loss": is_refused})
    assert stored(pair).addresses[0] == SECOND


async def test_new_settings_do_not_leave_a_lost_source_at_which_semi_sync_has_failed(pair: Pair) -> None:
    browser = await started(pair)
    estate(pair, old=None)
    await browser.data("PUT", "/binlog/syncer/stop")
    stored(pair).semi_sync = True
    time_out(pair)
    for method, path in (("PUT", "start"), ("PUT", "config"), ("PATCH", "config")):
        status, message = await browser.refused(method, f"/binlog/syncer/{path}", {"mysql_addr": SECOND})
        assert (status, "it timed out" in message) == (502, True)
    with pytest.raises(SourceRefusedError, match="it timed out"):
        await pair.n1.operations.channel("").source.change(ChangeSource(host=SECOND.partition(":")[0]))
    await browser.data("PATCH", "/binlog/syncer/config", {"mysql_user": "other"})
    await browser.data("PUT", FAILOVER, {"to": SECOND, "accept_loss": True})
