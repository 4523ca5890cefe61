"""What this member publishes about itself in the log."""

from collections.abc import Awaitable, Callable, Sequence

from kingbus.daemon.new_voter import NewVoterCheck
from kingbus.node.node import Node
from kingbus.pb.command_pb2 import Advertised, MemberAttributes
from kingbus.relay.relays import Relays


class OwnAttributes:
    """The attributes. `store` replicates them and returns when they are applied here."""

    def __init__(
        self,
        wanted: MemberAttributes,
        *,
        node: Node,
        relays: Relays,
        new_voter: NewVoterCheck,
        store: Callable[[MemberAttributes], Awaitable[None]],
        shows_certificate: Callable[[], bool] = lambda: False,
        key_ids: Callable[[], Sequence[str]] = tuple,
        advertised: Callable[[], Sequence[Advertised]] = tuple,
    ) -> None:
        """`shows_certificate` is called each time, and returns true only if all members understand
        it.

        `key_ids` returns the ids of the cluster keys that are here, and `advertised` where replicas
        reach the listeners, under the same condition.
        """
        self._wanted = wanted
        self._node = node
        self._relays = relays
        self._new_voter = new_voter
        self._store = store
        self._shows_certificate = shows_certificate
        self._key_ids = key_ids
        self._advertised = advertised

    async def announce(self) -> None:
        """Store the attributes if the log has others and there is a leader; KingbusErrors."""
        wanted = MemberAttributes(
            peer_tls=self._shows_certificate(),
            key_ids=self._key_ids(),
            advertised=self._advertised(),
        )
        wanted.MergeFrom(self._wanted)
        if not self._new_voter.has_passed:
            return  # the check searches the log for traces of this member
        if self._relays.state.members.get(wanted.member_id) == wanted:
            return
        if self._node.status().leader_id and self._node.cluster.get(wanted.member_id) is not None:
            await self._store(wanted)
