"""The default channel and the named ones share the open files of one process."""

from itertools import count

import pytest

from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionSlot
from kingbus.base.net.open_files import REPLICA_CONNECTIONS_MAX, RESERVED_FILE_DESCRIPTORS, PortConnectionLimits
from kingbus.relay.replicas.server.binlog_server import ChannelConnectionLimiters


def fill(limiter: ConnectionLimiter, host: str = "") -> list[ConnectionSlot]:
    """Log in until the limiter refuses; each client has an address of its own unless one is given."""
    found: list[ConnectionSlot] = []
    for number in count():
        slot = limiter.admit_connection(host or f"10.0.{number >> 8}.{number & 255}")
        if slot is None:
            break
        slot.mark_authenticated()
        found.append(slot)
    return found


@pytest.mark.parametrize("open_files", [1024, 4096, 16384])
@pytest.mark.parametrize("names", [("", "shop", "crm"), ("shop", "crm", "")])
async def test_connections_of_all_channels_leave_enough_file_descriptors_for_the_log(
    open_files: int, names: tuple[str, ...]
) -> None:
    """And a channel that is the only one in use gets all that a port may have."""
    limits = PortConnectionLimits.from_open_files_limit(open_files)
    limiters = ChannelConnectionLimiters(limits)

    admitted = [len(fill(limiters.limiter_for_channel(name))) for name in names]

    others = limits.peers.total + limits.admin.total + limits.metrics.total
    assert 2 * sum(admitted) + others + RESERVED_FILE_DESCRIPTORS <= open_files
    assert admitted[0] == limits.replicas.total


async def test_with_enough_descriptors_named_channels_do_not_limit_the_default_channel() -> None:
    """Each of the two limiters has its full number."""
    limiters = ChannelConnectionLimiters(PortConnectionLimits.from_open_files_limit(65536))
    admitted = [len(fill(limiters.limiter_for_channel(name))) for name in ("shop", "crm", "")]
    assert admitted == [REPLICA_CONNECTIONS_MAX, 0, REPLICA_CONNECTIONS_MAX]


async def test_idle_unauthenticated_client_of_another_channel_is_evicted_for_a_new_connection() -> None:
    """Or silent clients at one port would lock replicas out of another."""
    limiters = ChannelConnectionLimiters(PortConnectionLimits.from_open_files_limit(1024))
    named, default = limiters.limiter_for_channel("shop"), limiters.limiter_for_channel("")
    named.leave(fill(named)[0])
    silent = named.admit_connection("10.1.0.1")
    assert silent is not None

    [replica] = fill(default)

    assert silent.scope.cancel_called
    assert (named.unauthenticated, len(named)) == (0, named.limits.total - 1)
    default.leave(replica)
    assert named.admit_connection("10.1.0.1") is not None


async def test_per_address_connection_limit_applies_across_channel_ports() -> None:
    """Its three quarters apply to the sum too."""
    limiters = ChannelConnectionLimiters(PortConnectionLimits.from_open_files_limit(1024))
    fill(limiters.limiter_for_channel("shop"), "10.1.0.1")
    fill(limiters.limiter_for_channel(""), "10.1.0.1")
    assert limiters.limiter_for_channel("").admit_connection("10.1.0.2") is not None
