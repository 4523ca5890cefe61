"""Changes of the membership and of the leader, performed by the leader."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from kingbus.admin import replies, schema, views
from kingbus.admin.cluster_key import KeyDistribution
from kingbus.admin.errors import ConflictError, NotFoundError
from kingbus.admin.join_tokens import JoinTokens
from kingbus.log import get_logger
from kingbus.membership.errors import NotALearnerError
from kingbus.membership.member import Member, normalize_url
from kingbus.node.joining import dial_back
from kingbus.node.node import Node
from kingbus.relay.relays import Relays
from kingbus.secrets import WrongKeyError

_log = get_logger("admin")


async def _nobody(_member: int) -> None:
    """Does nothing, because there are no replicas."""


class MemberOperations:
    """The operations. `dial_back` checks that a joining node can be reached, `drain` makes a member
    send its replicas to others. For `encrypts` see `JoinTokens`.
    """

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        keys: KeyDistribution,
        dial_back: Callable[..., Awaitable[None]] = dial_back,
        drain: Callable[[int], Awaitable[None]] = _nobody,
        encrypts: bool = True,
    ) -> None:
        self._node = node
        self._relays = relays
        self._keys = keys
        self._dial_back = dial_back
        self._drain = drain
        self.tokens = JoinTokens(
            node=node, relays=relays, keys=keys, members=self, encrypts=encrypts
        )

    def _members(self) -> list[dict[str, Any]]:
        found = views.members(self._node.cluster, self._relays.state)
        return [member.model_dump(by_alias=True) for member in found]

    def _find(self, name: str) -> Member:
        return self._node.cluster.find(name)

    async def add(self, wanted: schema.AddMember) -> list[dict[str, Any]]:
        """Add a member. Repeating this is not an error."""
        is_added = await self.check_new(wanted)
        await self.tokens.forget(wanted.name)
        return await self.add_checked(wanted, is_added=is_added)

    async def check_new(self, wanted: schema.AddMember) -> bool:
        """Raise an error if this member cannot be added. True if an earlier attempt added it."""
        await self._check_key(wanted)
        if not wanted.dial_back:
            return False
        await self._dial_back(wanted.peer_url, name=wanted.name, token=wanted.dial_back)
        known = self._node.cluster.named(wanted.name)
        if known is None or normalize_url(wanted.peer_url) not in known.peer_urls:
            return False
        _check_joins_as(wanted, known)
        return True

    async def add_checked(
        self, wanted: schema.AddMember, *, is_added: bool
    ) -> list[dict[str, Any]]:
        """Add a member that `check_new` has accepted."""
        if is_added:
            return self._members()
        admin_urls = [wanted.admin_url] if wanted.admin_url is not None else []
        member = await self._node.membership.add(
            wanted.name,
            [wanted.peer_url],
            admin_urls,
            learner=wanted.learner or wanted.promote,
            promote=wanted.promote,
        )
        _log.info("member added", name=member.name, id=f"{member.id:x}", learner=member.learner)
        return self._members()

    async def _check_key(self, wanted: schema.AddMember) -> None:
        """Check the cluster key first, because a member that cannot read sealed passwords stops."""
        if not wanted.key_id:
            return
        announced = self._relays.state.cluster_key
        key_id = announced.key_id if announced is not None else (await self._keys.wait()).key_id
        if wanted.key_id != key_id:
            raise ConflictError(
                f"{wanted.name} has cluster key {wanted.key_id}, but the cluster has {key_id}",
                hint=WrongKeyError.hint,
            )

    async def update(self, wanted: schema.UpdateMember) -> list[dict[str, Any]]:
        """Move a member to another peer URL."""
        member = self._find(wanted.name)
        if member.peer_urls == (normalize_url(wanted.new_peer_url),):
            return self._members()  # an earlier attempt moved it
        await self._node.membership.update(member.id, [wanted.new_peer_url])
        _log.info("member moved", name=member.name, peer_url=wanted.new_peer_url)
        return self._members()

    async def remove(self, wanted: schema.RemoveMember) -> list[dict[str, Any]]:
        """Remove a member."""
        if wanted.id is not None:
            what = f"member {wanted.name!r} with id {wanted.id}"
            member = self._node.cluster.require(int(wanted.id, 16), what=what)
        else:
            member = self._find(wanted.name)
        if wanted.peer_url is not None and normalize_url(wanted.peer_url) not in member.peer_urls:
            raise NotFoundError(f"member {member.name} has no peer URL {wanted.peer_url}")
        await self._node.membership.check_removal(member.id)  # before any replica is moved
        await self._drain(member.id)
        await self._node.membership.remove(member.id)
        _log.info("member removed", name=member.name, id=f"{member.id:x}")
        return self._members()

    async def promote(self, wanted: schema.NameMember) -> list[dict[str, Any]]:
        """Make a learner a voter."""
        member = self._find(wanted.name)
        if member.learner:
            # A learner that awaits its promotion may be promoted while this request waits.
            with contextlib.suppress(NotALearnerError):
                await self._node.membership.promote(member.id)
                _log.info("member promoted", name=member.name)
        return self._members()

    async def replace(self, wanted: schema.ReplaceMember) -> list[dict[str, Any]]:
        """Replace a voter by another member in one step."""
        replaced = self._find(wanted.name)
        await self.tokens.forget(wanted.new_name)
        member = await self._node.membership.replace(
            replaced.id,
            wanted.new_name,
            [wanted.peer_url] if wanted.peer_url is not None else [],
            [wanted.admin_url] if wanted.admin_url is not None else [],
        )
        _log.info("member replaced", name=replaced.name, by=member.name, id=f"{member.id:x}")
        return self._members()

    async def transfer_leader(self, wanted: schema.TransferLeader) -> dict[str, Any]:
        """Transfer leadership; returns the new leader."""
        target = self._find(wanted.name) if wanted.name else None
        if target is not None and target.learner:
            raise ConflictError(f"member {target.name} is a learner and cannot lead")
        leader_id = await self._node.handover.transfer(target.id if target else None)
        leader = self._node.cluster.require(leader_id)
        data = replies.LeaderData(id=schema.member_id_text(leader.id), name=leader.name)
        return data.model_dump(by_alias=True)


def _check_joins_as(wanted: schema.AddMember, known: Member) -> None:
    """Raise ConflictError if a member that joins again would get another role than requested."""
    if wanted.learner and not (known.learner and not known.promote):
        is_now = "will become a voter" if known.learner else "is already a voter"
        raise ConflictError(f"member {known.name} {is_now}", hint="join without --learner")
    if wanted.promote and known.learner and not known.promote:
        raise ConflictError(
            f"member {known.name} is already a learner, and will stay one",
            hint="join with --learner; it may be promoted afterwards",
        )
