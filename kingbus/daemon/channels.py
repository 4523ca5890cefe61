"""Starts and stops the replication channels of a node, and runs queries and actions on all of them.

The default channel always exists, while named channels are started and stopped as they are added to and removed from
the Raft log. If a named channel crashes, only that channel's tasks are restarted; if the default channel crashes, the
process ends.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, partial
from typing import Final

import trio

from kingbus.base import log, metrics
from kingbus.base.pb.command_pb2 import Advertised, TlsOptions
from kingbus.base.tasks import run_for_each
from kingbus.daemon.channel import Channel, OtherChannelsGetter
from kingbus.daemon.config.credentials import Credentials
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt
from kingbus.relay.replicas.server.binlog_server import BinlogServer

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

    No channel is built before it is asked for, because the channels need most of the components that use this object.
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
        self._channels: Mapping[str, Channel] = {}
        self._served: Mapping[str, ChannelBinlogReader] = {}

    @cached_property
    def default(self) -> Channel:
        return self._build(DEFAULT_CHANNEL_NAME, self._relays.default, self._non_default_channels)

    def channels_by_name(self) -> Mapping[str, Channel]:
        """Return all replication channels by name, in the order of their creation, with the default channel first.

        The returned mapping is never modified, so callers may iterate over it across awaits. A channel that was removed
        and added again is a new object under the same name.
        """
        named = self._relays.named
        if named != self._served or not self._channels:
            channels = {DEFAULT_CHANNEL_NAME: self.default}
            for name in self._served:
                if named.get(name) is not self._served[name]:
                    metrics.remove_channel_metrics(name)
            for name, relay in named.items():
                is_there = name in self._served and self._served[name] is relay
                channels[name] = self._channels[name] if is_there else self._build(name, relay, dict)
            self._channels, self._served = channels, named
        return self._channels

    def list_channels(self) -> Iterable[Channel]:
        """Return all channels, with the default channel first."""
        return self.channels_by_name().values()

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

    # --- sources --------------------------------------------------------------------------------

    def source_tls_options(self) -> Iterator[TlsOptions]:
        """Yield the TLS options of every channel's source."""
        for channel in self.list_channels():
            if (source := channel.state.source_config) is not None:
                yield source.tls

    def read_source_clocks(self) -> list[float]:
        """Return the present Unix time of each source that this node pulls from."""
        return [time for each in self.list_channels() if (time := each.receiver.source_time) is not None]

    # --- listeners and their replicas -----------------------------------------------------------

    def list_binlog_servers(self) -> list[BinlogServer]:
        """Return each replication channel's `BinlogServer`, which accepts the connections of that channel's
        replicas.
        """
        return [each.server for each in self.list_channels()]

    def binlog_servers_by_channel_number(self) -> dict[int, BinlogServer]:
        """Return each replication channel's `BinlogServer`, which accepts the connections of replicas, keyed by the
        channel's number.
        """
        return {each.number: each.server for each in self.list_channels()}

    def advertised_addresses(self) -> list[Advertised]:
        """Return the address that each channel advertises to replicas, where one is configured."""
        return [address for each in self.list_channels() if (address := each.advertised_address) is not None]

    def replica_certificate_expiries(self) -> Iterator[tuple[int, str]]:
        """Yield the certificate's expiry time and the host of each replica that has a certificate."""
        for channel in self.list_channels():
            yield from channel.server.connections.iter_certificate_expiries()

    def recent_connection_attempts(self) -> Iterator[ReplicaAttachAttempt]:
        """Yield the recent connection attempts of replicas, on all channels."""
        for channel in self.list_channels():
            yield from channel.server.replica_attach_attempts.list_latest_attempts(trio.current_time())

    # --- actions --------------------------------------------------------------------------------

    def apply_user_accounts(self) -> None:
        """Make the MySQL listener of every channel accept the user accounts that the Raft log now contains."""
        for channel in self.list_channels():
            channel.listener.reload_accounts()

    async def reencrypt_source_passwords(self) -> None:
        """Encrypt every source's stored password again, with the current cluster key."""
        for channel in self.list_channels():
            await channel.source.stored.reencrypt_password()

    async def apply_reloaded_passwords(self, credentials: Credentials) -> list[str]:
        """After the password files were reloaded, write each channel's changed passwords to the Raft log. Return a
        warning for each configured password that still differs from the password in use.
        """
        unused: list[str] = []
        for channel in self.list_channels():
            channel.set_configured_passwords(credentials)
            await channel.store_changed_passwords()
            unused += channel.password_mismatch_warnings()
        return unused
