"""Starts and stops the replication channels of a node.

The default channel always exists, while named channels are started and stopped as they are added to and removed from
the Raft log. If a named channel crashes, only that channel's tasks are restarted; if the default channel crashes, the
process ends. This module must not depend on what a channel consists of.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import trio

from kingbus.base import log, metrics
from kingbus.base.tasks import run_for_each
from kingbus.daemon.channel import Channel, OtherChannelsGetter
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.relays import RelayStateMachine

_log = log.get_logger("daemon")

DEFAULT_CHANNEL_NAME: Final = ""
"""The default channel's name."""
CHANNEL_RESTART_DELAY_SECONDS: Final = 5.0
"""The delay before the tasks of a crashed replication channel are restarted. The delay keeps a channel that fails
repeatedly from flooding the node's log file.
"""


class ChannelManager:
    """Creates, runs and removes the replication channels of a node.

    `relays` holds every channel's replicated binlog data, and `build` creates the `Channel` object for a name.
    `changed` returns an event that is set when the replicated configuration or the Raft leader changes.
    """

    def __init__(
        self,
        *,
        relays: RelayStateMachine,
        build: Callable[[str, ChannelBinlogReader, OtherChannelsGetter], Channel],
        changed: Callable[[], trio.Event],
    ) -> None:
        self._relays = relays
        self._build = build
        self._changed = changed
        self.default = build(DEFAULT_CHANNEL_NAME, relays.default, self._non_default_channels)
        self._channels = {DEFAULT_CHANNEL_NAME: self.default}
        self._served: Mapping[str, ChannelBinlogReader] = {}

    def channels_by_name(self) -> Mapping[str, Channel]:
        """Return all replication channels by name, in the order of their creation, with the default channel first.

        The returned mapping is never modified, so callers may iterate over it across awaits. A channel that was removed
        and added again is a new object under the same name.
        """
        named = self._relays.named
        if named != self._served:
            channels = {DEFAULT_CHANNEL_NAME: self.default}
            for name in self._served:
                if named.get(name) is not self._served[name]:
                    metrics.remove_channel_metrics(name)
            for name, relay in named.items():
                is_there = name in self._served and self._served[name] is relay
                channels[name] = self._channels[name] if is_there else self._build(name, relay, dict)
            self._channels, self._served = channels, named
        return self._channels

    def _non_default_channels(self) -> Mapping[str, Channel]:
        return {name: each for name, each in self.channels_by_name().items() if each is not self.default}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run all replication channels, starting and stopping them as operators add and remove channels.

        The task reports itself as started once every existing channel has tried to open its port for replicas.
        """
        running: dict[Channel, trio.CancelScope] = {}
        async with trio.open_nursery() as nursery:
            while True:
                next_change = self._changed()
                channels = list(self.channels_by_name().values())
                for channel in running.keys() - set(channels):
                    nursery.start_soon(self._stop_removed_channel, channel, running.pop(channel))
                for channel in channels:
                    if channel not in running:
                        scope = running[channel] = trio.CancelScope()
                        is_default = channel is self.default
                        run = channel.run if is_default else partial(self._run_named_channel, channel, scope)
                        await nursery.start(run)
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                await next_change.wait()

    @staticmethod
    async def _run_named_channel(
        channel: Channel, scope: trio.CancelScope, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        with scope:
            while True:
                try:
                    async with trio.open_nursery() as nursery:
                        await nursery.start(channel.run)
                        task_status.started()
                        task_status = trio.TASK_STATUS_IGNORED
                except Exception:  # noqa: BLE001 - what breaks in one channel ends that one only
                    _log.exception("a channel failed and is restarted", channel=channel.name)
                    task_status.started()
                    task_status = trio.TASK_STATUS_IGNORED
                    await trio.sleep(CHANNEL_RESTART_DELAY_SECONDS)

    @staticmethod
    async def _stop_removed_channel(channel: Channel, scope: trio.CancelScope) -> None:
        await channel.shut_down()
        scope.cancel()
        _log.info("a channel was removed", channel=channel.name)

    async def stop_serving_replicas(self) -> None:
        """Close every channel's port for replicas, and disconnect the replicas that are streaming binlogs."""
        await run_for_each(self._channels.values(), lambda channel: channel.listener.close_for_shutdown())
