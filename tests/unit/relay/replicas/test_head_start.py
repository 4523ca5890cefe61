"""Replicas that are ahead of the whole cluster: who waits, who is refused, and with which error."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
import trio

from kingbus.relay.replicas.dump.request import STATE_WAITING_FOR_SOURCE, DumpRequest
from kingbus.relay.replicas.dump.source_reports import SourceReportCache, SourceStateReport
from tests.support.relay_logs import SERVER_ID, UUID_A, UUID_B, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position

NOW = 2000
"""By the source's clock; the files' own times are earlier."""
PATIENCE = 7.0
WAITS = {"non_blocking": False, "heartbeat_period_s": 1.0}


class Scene:
    """A relay with two of its source's three transactions, and a leader that says `told`."""

    def __init__(self, told: SourceStateReport) -> None:
        self.told = told
        self.questions = 0
        self.reports = SourceReportCache(self._ask)
        self.node = RelayNode()
        self.file = BinlogFile("binlog.000001", UUID_A, gtids(""))
        self.file.transaction(1)
        self.file.transaction(2)
        self.node.hold(self.file)
        self.file.transaction(3)

    async def _ask(self) -> SourceStateReport:
        self.questions += 1
        await trio.sleep(0.01)
        return self.told

    async def read_index(self) -> int:
        return 0

    async def wait_until_index_applied(self, _index: int) -> None:
        await trio.lowlevel.checkpoint()

    def request(self, kind: str, **more: Any) -> DumpRequest:
        if kind == "gtid":
            return by_gtid("a:1-3", **more)
        return by_position(self.file.name, self.file.end, **more)

    @asynccontextmanager
    async def attached(self, request: DumpRequest, count: int = 1) -> AsyncIterator[Replica]:
        options = {"catch_up": self, "catch_up_seconds_max": PATIENCE, "reports": self.reports}
        replicas = [Replica(request) for _ in range(count)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.reports.run)
            for each in replicas:
                nursery.start_soon(lambda each=each: each.attach(self.node, **options))
            yield replicas[0]
            nursery.cancel_scope.cancel()
        replicas[0].check()


def having(coming: str, **more: Any) -> SourceStateReport:
    return SourceStateReport(gtids_still_to_receive=gtids(coming), clock=NOW, **more)


def code_of(replica: Replica) -> int | None:
    return replica.refusal.code if replica.refusal is not None else None


@pytest.mark.parametrize("kind", ["gtid", "position"])
async def test_a_replica_ahead_of_the_relay_gets_heartbeats_until_the_relay_catches_up(
    kind: str, autojump_clock: object
) -> None:
    """For any time, also when the source falls silent, and then gets only what it lacks."""
    scene = Scene(having("a:3-4"))
    request = scene.request(kind, **WAITS)
    async with scene.attached(request) as replica:
        await trio.sleep(5 * PATIENCE)
        scene.told = SourceStateReport()
        await trio.sleep(5 * PATIENCE)
        place = f"{scene.file.name}:{request.position}"
        assert replica.kinds[:2] == [f"rotate* {place}", "15"]
        assert set(replica.kinds[2:]) == {f"beat1 {place}"} and len(replica.kinds) > 9 * PATIENCE
        assert replica.progress.state == STATE_WAITING_FOR_SOURCE

        scene.file.transaction(4)
        scene.node.batch(scene.file, packets_of(scene.file.events)[10:])
        await trio.sleep(0.1)
        transactions = [event for event in replica.stored if event[4] not in {15, 35}]
        assert transactions == [event.data for event in scene.file.events[-4:]]
        assert replica.refusal is None


@pytest.mark.parametrize(
    ("kind", "told", "code"),
    [
        ("gtid", having(""), 1236),
        ("gtid", having("b:3", is_receiving=True), 1236),
        ("gtid", SourceStateReport(has_source=False), 1236),
        ("gtid", SourceStateReport(), 1105),
        ("gtid", SourceStateReport(is_receiving=True, quiet_seconds=0.1), 1236),
        ("gtid", having("a:3", quiet_seconds=0.1), None),
        ("position", having("", is_receiving=True, quiet_seconds=0.1), 1236),
        ("position", having("", is_receiving=True, quiet_seconds=1000), None),
        ("position", replace(having("", is_receiving=True), clock=500), 1236),
        ("position", having(""), 1105),
        ("position", SourceStateReport(), 1105),
    ],
)
async def test_replica_ahead_of_the_relay_is_refused_only_if_the_source_lacks_its_gtids_too(
    kind: str, told: SourceStateReport, code: int | None, autojump_clock: object
) -> None:
    """The source's set; or a receiver that has got past the moment when the replica came."""
    scene = Scene(told)
    async with scene.attached(scene.request(kind, non_blocking=False)) as replica:
        await trio.sleep(3 * PATIENCE)
        assert code_of(replica) == code and not replica.raw


async def test_non_blocking_client_ahead_of_the_relay_gets_error_1105_instead_of_waiting(
    autojump_clock: object,
) -> None:
    scene = Scene(having("a:3"))
    async with scene.attached(scene.request("gtid")) as replica:
        await trio.sleep(2 * PATIENCE)
        assert code_of(replica) == 1105


async def test_replica_waits_at_a_source_position_that_the_relay_has_not_reached(autojump_clock: object) -> None:
    """The source has left out its last transaction, and the log has not stored that yet."""
    scene = Scene(having(""))
    scene.told = having("", skipped=(1, scene.file.events[-4].start, scene.file.end))
    async with scene.attached(scene.request("position", **WAITS)) as replica:
        await trio.sleep(PATIENCE)
        place = f"{scene.file.name}:{scene.file.end}"
        assert set(replica.kinds) == {f"rotate* {place}", "15", f"beat1 {place}"}


async def test_new_replica_is_not_refused_based_on_a_stale_source_gtid_set(autojump_clock: object) -> None:
    """The source may have written the replica's transactions since."""
    scene = Scene(having(""))
    async with scene.attached(scene.request("gtid")):
        await trio.sleep(1)
    scene.told = having("a:3")
    async with scene.attached(scene.request("gtid", **WAITS)) as replica:
        await trio.sleep(PATIENCE)
        assert replica.refusal is None


async def test_waiting_replica_is_refused_after_failover_to_a_source_without_its_gtids(autojump_clock: object) -> None:
    scene = Scene(having("a:3"))
    async with scene.attached(scene.request("gtid", **WAITS)) as replica:
        await trio.sleep(60)
        scene.node.session(epoch=2, uuid=UUID_B)
        following = BinlogFile("new.000001", UUID_B, gtids("a:1-2"))
        following.transaction(1)
        scene.node.hold(following)
        scene.told = having("")
        await trio.sleep(7)
        assert replica.refusal is not None and str(gtids("a:3")) in replica.refusal.message
        assert [event[4] for event in replica.stored] == [15]


@pytest.mark.parametrize("is_clock_known", [True, False])
@pytest.mark.parametrize(("age", "code"), [(5, None), (-5, 1236)])
async def test_waiting_replica_is_refused_if_the_source_reuses_one_of_its_gtids(
    age: int, code: int | None, is_clock_known: bool, autojump_clock: object
) -> None:
    """The source crashes, and may lose the transaction and use its GTID again."""
    scene = Scene(having("a:3") if is_clock_known else SourceStateReport())
    written = (NOW if is_clock_known else int(time.time())) - age
    async with scene.attached(scene.request("gtid", **WAITS)) as replica:
        await trio.sleep(5)
        scene.node.session()
        following = BinlogFile("binlog.000002", UUID_A, gtids("a:1-2"))
        following.time = written - 1
        following.transaction(3)
        following.time = written + 60
        following.transaction(4)
        scene.node.hold(following)
        await trio.sleep(2)
        assert code_of(replica) == code
        assert (following.events[-1].data in replica.stored) == (code is None)


@pytest.mark.parametrize(("epoch", "created", "code"), [(1, NOW, None), (2, NOW, 1236), (1, NOW + 5, 1236)])
async def test_waiting_replica_is_refused_if_its_binlog_name_is_reused_for_a_different_file(
    epoch: int, created: int, code: int | None, autojump_clock: object
) -> None:
    """That of the next source, or of a source that was put back."""
    scene = Scene(having("a:3"))
    async with scene.attached(by_position("binlog.000002", **WAITS)) as replica:
        await trio.sleep(5)
        scene.node.session(epoch=epoch)
        scene.node.hold(BinlogFile("binlog.000002", UUID_A, gtids("a:1-2"), created=created))
        await trio.sleep(2)
        assert code_of(replica) == code


async def test_waiting_replicas_share_their_queries_to_the_source(autojump_clock: object) -> None:
    scene = Scene(having("a:3"))
    async with scene.attached(scene.request("gtid", **WAITS), count=20):
        await trio.sleep(60)
    assert scene.questions < 30


@pytest.mark.parametrize("ending", ["replaced", "writable", "no new file"])
async def test_former_primary_waits_as_a_replica_until_the_relay_switches_source(
    ending: str, autojump_clock: object
) -> None:
    scene = Scene(having(""))
    request = by_gtid("a:1-2", is_server=True, server_id=SERVER_ID, **WAITS)
    async with scene.attached(request) as replica:
        await trio.sleep(PATIENCE / 4)
        assert (code_of(replica), replica.progress.state) == (None, STATE_WAITING_FOR_SOURCE)
        if ending == "replaced":
            scene.node.session(epoch=2, uuid=UUID_B)
            file = BinlogFile("binlog.000009", UUID_B, gtids("a:1-2"), server_id=SERVER_ID + 1)
            file.transaction(1)
            scene.node.hold(file)
        scene.told = having("", primary_id=SERVER_ID + (ending != "writable"))
        await trio.sleep(PATIENCE / 2 if ending == "writable" else PATIENCE)
        assert code_of(replica) == (None if ending == "replaced" else 1236)
        assert bool(replica.progress.last_gtid) is (ending == "replaced")
