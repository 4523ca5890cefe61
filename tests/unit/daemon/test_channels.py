"""When a node's channels come into being, and what the failure of one means."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from kingbus.base import metrics
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.channels import CHANNEL_RESTART_DELAY_SECONDS, ChannelManager
from tests.support.channel_node import add_channel
from tests.support.relay.channels import Inert, transferred
from tests.support.relay_logs import binlog
from tests.support.relay_node import Applied


async def test_tasks_waiting_for_a_channel_wake_even_if_it_first_arrived_in_a_snapshot(tmp_path: Path) -> None:
    """The log begins before the channel was added, the channel's state in it is of later: who waits for changes is
    woken when the log comes to the channel, as on any other member.
    """
    old, new = Inert(tmp_path / "old"), Inert(tmp_path / "new")
    old.node.hold(binlog(1, range(1, 3)))
    one = add_channel(old.node, "one")
    one.hold(binlog(1, range(1, 3)))
    index = await transferred(old, new)
    relay = new.node.machine
    assert not relay.named
    assert relay.channels
    waits_for = relay.changed
    for entry in old.node.log.entries[index:]:
        was_there = bool(relay.named)
        relay.apply(Applied(entries=[entry]))
        if relay.named and not was_there:
            assert waits_for.is_set()
        elif not relay.named:
            assert not waits_for.is_set()
    assert list(relay.named) == ["one"]
    for each in (old, new):
        assert isinstance(each.node.database, StateStore)
        each.node.database.close()


class FailingChannel:
    """Starts, and fails after a second each time, if it is to."""

    def __init__(self, name: str, *, fails: bool) -> None:
        self.name = name
        self.fails = fails
        self.starts = 0
        self.ends = 0
        self.is_running = False

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        self.starts += 1
        self.is_running = True
        task_status.started()
        try:
            await trio.sleep(1 if self.fails else float("inf"))
            raise RuntimeError(f"broken: {self.name!r}")
        finally:
            self.is_running = False

    async def shut_down(self) -> None:
        assert self.is_running
        self.ends += 1


def two_channels(failing: str) -> ChannelManager:
    """The default channel and a named one; `failing` is the name of the one that fails."""
    never = trio.Event()
    return ChannelManager(
        relays=SimpleNamespace(default=None, named={"orders": None}),  # type: ignore[arg-type]
        build=lambda name, _relay, _others: FailingChannel(name, fails=name == failing),  # type: ignore[arg-type,return-value]
        changed=lambda: never,
    )


async def test_a_failure_in_a_named_channel_stops_only_that_channel(autojump_clock: object) -> None:
    """It begins again after a pause, and the others go on."""
    channels = two_channels("orders")
    with trio.move_on_after(2 * (1 + CHANNEL_RESTART_DELAY_SECONDS) + 0.5):
        await channels.run()
    assert {name: each.starts for name, each in channels.channels_by_name().items()} == {"": 1, "orders": 3}


async def test_a_failure_in_the_default_channel_stops_the_node(autojump_clock: object) -> None:
    channels = two_channels("")
    with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="broken: ''"), flatten_subgroups=True):
        await channels.run()


async def test_recreating_a_removed_channel_starts_fresh_tasks_and_metrics(autojump_clock: object) -> None:
    """The tasks of the first end, its metrics are gone, and those of the second begin."""
    relay = SimpleNamespace(default=None, named={"orders": "first", "other": "other"})
    changes = [trio.Event()]
    channels = ChannelManager(
        relays=relay,  # type: ignore[arg-type]
        build=lambda name, _relay, _others: FailingChannel(name, fails=False),  # type: ignore[arg-type,return-value]
        changed=lambda: changes[-1],
    )
    sample = {"channel": "orders"}
    async with trio.open_nursery() as nursery:
        await nursery.start(channels.run)
        before = dict(channels.channels_by_name())
        metrics.CHANNEL_BINLOG_FILES.labels("orders").set(3)
        relay.named = {"other": "other", "orders": "second"}
        changes.append(trio.Event())
        changes[0].set()
        await trio.testing.wait_all_tasks_blocked()
        after = dict(channels.channels_by_name())
        assert metrics.value("kingbus_channel_binlog_files", **sample) == 0
        assert list(after) == ["", "other", "orders"]
        assert after["other"] is before["other"]
        assert [(each.starts, each.ends, each.is_running) for each in before.values()] == [  # type: ignore[attr-defined]
            (1, 0, True),
            (1, 1, False),
            (1, 0, True),
        ]
        assert after["orders"].is_running  # type: ignore[attr-defined]
        nursery.cancel_scope.cancel()
