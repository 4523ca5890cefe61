"""Expires point-in-time recoveries that are no longer used.

A recovery is a temporary replication account with an expiry time. While a restored server is connected, its node
extends that time: by days if the server still lacks transactions, or by an hour once it has them all. The leader
removes expired recoveries, and every node then closes their connections.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus.admin.channels.channel import Channel
from kingbus.base import log
from kingbus.base.pb.command_pb2 import User
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.recover.node.recoveries import UNUSED_RECOVERY_EXPIRY_SECONDS, RecoveryOperations
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT
from kingbus.relay.state.retention import iter_recovery_users

FINISHED_RECOVERY_KEEP_SECONDS: Final = 3600
"""How long a point-in-time recovery is kept after the restored server has received all transactions, in case the server
reconnects.
"""

_log = log.get_logger("daemon")


@dataclass(eq=False, repr=False, kw_only=True)
class RecoveryExpiryManager:
    """Extends the expiry time of point-in-time recoveries that a restored server is still using, and removes the
    recoveries that have expired.

    The callback `channels` returns this node's replication channels. A recovery expires only by `proven_time`.
    """

    node: RaftDriver
    relays: RelayStateMachine
    operations: RecoveryOperations
    channels: Callable[[], Mapping[str, Channel]]
    proven_time: Callable[[], float]
    # These are the connection ids of restored servers that have already received every transaction of their
    # point-in-time recovery.
    _served: set[int] = field(default_factory=set, init=False)

    async def step(self) -> None:
        """Renew the point-in-time recoveries that are in use, remove expired ones, and disconnect the servers of
        removed ones. Call this often.
        """
        users = self.relays.state.users
        connections = [
            connection
            for channel in self.channels().values()
            for connection in channel.server.connections
            if connection.end is not None
        ]
        for connection in connections:
            if connection.user not in users:
                connection.scope.cancel()
        left = set[str]().union(*(each.server.finished_recovery_users for each in self.channels().values()))
        for user in list(iter_recovery_users(users)):
            dumps = {
                connection.thread_id: connection.dump.progress.state == STATE_ALL_SENT
                for connection in connections
                if connection.user == user.name and connection.dump is not None
            }
            if dumps or user.name in left:
                await self._update_recovery_expiry(user, dumps, read_voters_time(self.node))
            elif user.expires <= self.proven_time() and self.node.leadership.is_ready:
                _log.info("a recovery has expired", name=user.name)
                await self.operations.remove(user.name)

    async def _update_recovery_expiry(self, user: User, dumps: Mapping[int, bool], now: float) -> None:
        """Update the expiry time of the point-in-time recovery that belongs to the temporary account `user`.

        `dumps` maps the thread id of each connected server to whether that server has received all transactions. If
        `dumps` is empty, the last server had received everything when it disconnected.
        """
        is_served = all(dumps.values())
        is_news = not dumps or not self._served.issuperset(dumps)
        expires = compute_new_recovery_expiry(user.expires, now, is_served=is_served, is_news=is_news)
        if expires != user.expires:
            await self.operations.set_recovery_expiry(user.name, expires)
        for channel in self.channels().values():
            channel.server.finished_recovery_users.discard(user.name)
        if is_served:
            self._served = self._served.union(dumps)


def compute_new_recovery_expiry(expires: int, now: float, *, is_served: bool, is_news: bool) -> int:
    """Return the new expiry time of a point-in-time recovery to which a restored server is connected.

    The expiry is extended once half of the lease has passed. `is_served` says that the server has all transactions, and
    `is_news` that this has only just happened. Only then is the lease shortened, because another node may be serving a
    server that still lacks transactions.
    """
    seconds = FINISHED_RECOVERY_KEEP_SECONDS if is_served else UNUSED_RECOVERY_EXPIRY_SECONDS
    is_short = expires < now + seconds / 2
    is_long = is_served and is_news and expires > now + seconds
    return int(now) + seconds if is_short or is_long else expires
