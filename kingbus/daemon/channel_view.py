"""Queries and actions that span all channels of a node."""

from collections.abc import Callable, Iterable, Iterator, Mapping

import trio

from kingbus.base.pb.command_pb2 import Advertised, TlsOptions
from kingbus.daemon.channel import Channel
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.config.credentials import Credentials
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.retention.replica_needs import ReplicaDisconnect


class AllChannelsView:
    """Runs queries and actions on all replication channels of a node.

    The channels are looked up at each call, so this object can be built before them. That breaks a dependency cycle:
    the channels need most of the components that use this object.
    """

    def __init__(self, channels: Callable[[], ChannelManager]) -> None:
        self._channels = channels

    def channels_by_name(self) -> Mapping[str, Channel]:
        """Return all channels by name, with the default channel first."""
        return self._channels().channels_by_name()

    def list_channels(self) -> Iterable[Channel]:
        """Return all channels, with the default channel first."""
        return self._channels().channels_by_name().values()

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

    def replica_uuids_and_hosts(self) -> Iterator[tuple[str, str]]:
        """Yield the UUID and host of every connected replica."""
        for channel in self.list_channels():
            yield from channel.server.connections.iter_replica_hosts()

    def replica_certificate_expiries(self) -> Iterator[tuple[int, str]]:
        """Yield the certificate's expiry time and the host of each replica that has a certificate."""
        for channel in self.list_channels():
            yield from channel.server.connections.iter_certificate_expiries()

    def recent_connection_attempts(self) -> Iterator[ReplicaAttachAttempt]:
        """Yield the recent connection attempts of replicas, on all channels."""
        for channel in self.list_channels():
            yield from channel.server.replica_attach_attempts.list_latest_attempts(trio.current_time())

    def pop_replica_disconnects(self) -> Iterator[tuple[int, ReplicaDisconnect]]:
        """Yield the channel number and the disconnect details for each replica whose binlog stream has ended since the
        previous call.
        """
        for channel in self.list_channels():
            for each in channel.server.connections.pop_replica_disconnects():
                yield channel.number, each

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
