"""Waiting proxies, before a leader whose verdict the test chooses."""

from types import SimpleNamespace

import pytest
import trio

from kingbus.admin.api.errors import no_leader
from kingbus.failover.node.proxies.locations import WRITABILITY_UNKNOWN_TEXT
from kingbus.failover.node.proxies.primary_reads import PrimaryReads
from kingbus.failover.node.proxies.primary_watch import NOBODY, PrimaryWatch, Question
from kingbus.relay.state.relay_state import RelayState

FIRST, SECOND = "db1:3306", "db2:3306"


class Node:
    def __init__(self):
        self.verdict = {"address": FIRST, "closed": ""}
        self.reads = 0
        channel = SimpleNamespace(relay=SimpleNamespace(state=RelayState()))
        reads = PrimaryReads(
            channel=lambda _: channel,
            forward=self._forward,
            read_as_leader=lambda _: self._read_address(),
            node=SimpleNamespace(leader_id=1, leadership=SimpleNamespace(is_ready=True)),
            changed=trio.Event,
        )
        self.watch = PrimaryWatch(reads)
        self.check = reads.check

    async def _read_address(self):
        return FIRST

    async def _forward(self, *_, **__):
        self.reads += 1
        verdict = self.verdict
        await trio.sleep(0.02)
        if verdict is None:
            raise no_leader()
        if isinstance(verdict, Exception):
            raise verdict
        return verdict

    async def ask(self, known):
        question = Question(servers={FIRST: FIRST, SECOND: SECOND}, known=known, wait=trio.move_on_after(25))
        with self.watch.waiting("", question):
            await trio.sleep_forever()
        return question.answer and question.answer.primary


@pytest.fixture
async def node(nursery):
    node = Node()
    nursery.start_soon(node.watch.run, trio.Event())
    await trio.sleep(1)
    return node


@pytest.mark.parametrize(
    ("address", "closed", "answer"),
    [
        (FIRST, "", FIRST),
        (SECOND, "", SECOND),
        (FIRST, "is read-only", NOBODY),
        (FIRST, WRITABILITY_UNKNOWN_TEXT, FIRST),
        (SECOND, WRITABILITY_UNKNOWN_TEXT, NOBODY),
        ("unlisted:3306", "", NOBODY),
        ("", "no source is stored", FIRST),
    ],
)
async def test_a_proxy_keeps_its_primary_unless_the_leader_rules_it_out(node, address, closed, answer, autojump_clock):
    node.verdict = {"address": address, "closed": closed}
    assert await node.ask(FIRST) == answer


async def test_a_brief_denial_ends_no_session(node, nursery, autojump_clock):
    async def recover():
        await trio.sleep(0.6)
        node.verdict = {"address": FIRST, "closed": ""}

    node.verdict = {"address": FIRST, "closed": "is read-only"}
    nursery.start_soon(recover)
    assert await node.ask(FIRST) == FIRST


async def test_a_read_from_before_the_question_names_no_primary(node, nursery, autojump_clock):
    nursery.start_soon(node.ask, FIRST)
    await trio.sleep(0.01)
    assert node.reads == 1
    node.verdict = None
    assert await node.ask(SECOND) is None


async def test_a_thousand_questions_share_one_read_a_second(node, autojump_clock):
    async with trio.open_nursery() as proxies:
        for _ in range(1000):
            proxies.start_soon(node.ask, FIRST)
    assert node.reads < 30
