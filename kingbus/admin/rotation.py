"""Replaces the cluster key, and the authority of the members' certificates, without an
interruption.

The log announces another key. Members get it from the announcement, which contains it, sealed with
the former one, or already have it in their `cluster-key-file`. The leader then seals the secrets in
the log again. Until every member has the new key, they use certificates of the former one, so that
a member that was down can return.

The authority is derived from the key, and has generations: certificates of an earlier one are
refused. Single client certificates can be revoked, which the announcement of the key records.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import trio

from kingbus.admin import replies, schema
from kingbus.admin.channel import Channel
from kingbus.admin.cluster_key import KeyDistribution
from kingbus.admin.errors import ConflictError, NotFoundError, UnavailableError
from kingbus.admin.issuing import (
    CHANGES_MAX,
    client_certificates,
    ended_by_next_change,
    issue,
    note_change,
    note_issued,
)
from kingbus.admin.proposing import propose
from kingbus.authority import Authority, Trust
from kingbus.log import get_logger
from kingbus.node.node import Node
from kingbus.pb.command_pb2 import (
    ClusterKey,
    Command,
    FormerAuthority,
    JoinToken,
    MemberAttributes,
    RevokedCertificates,
)
from kingbus.relay.relays import Relays
from kingbus.sql.revoked import Revocations
from kingbus.state.command import version_needed
from kingbus.state.contents import copy_of

_log = get_logger("admin")

KEY_IDS_VERSION: Final = version_needed(
    Command(member_attributes=MemberAttributes(key_ids=["some"]))
)
"""From this version on, members announce their keys."""
FORMER_MAX: Final = 4
"""The number of former authorities that clients may still know. Each adds 1 kB to every stored
relay state."""
REVOKED_MAX: Final = 100
"""The number of revoked names; each adds up to 75 bytes to every stored relay state."""
NAMED_MAX: Final = 10
"""How many clients an error names."""


class Rotation:
    """Performs the changes, on the leader except for `told`.

    `channels` returns all channels by name.
    """

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        keys: KeyDistribution,
        channels: Callable[[], Mapping[str, Channel]],
    ) -> None:
        self._node = node
        self._relays = relays
        self.keys = keys
        self._channels = channels
        self._lock = trio.Lock()

    async def rotate_key(self, wanted: schema.RotateKey | None) -> dict[str, Any]:
        """Announce another cluster key: a new one, or the first one in `cluster-key-file`.

        Does nothing if the key to replace is no longer in use.
        """
        async with self._lock:
            former, present = await self.keys.wait(), self._relays.state.cluster_key
            if wanted and wanted.key_id and present and present.key_id != wanted.key_id:
                return self._changed(present)
            announced = self._settled()
            _check_clients(announced, wanted)
            key = await self.keys.next_key()
            if key.key_id == announced.key_id:
                raise ConflictError(
                    f"the first key in cluster-key-file is {key.key_id}, which is in use",
                    hint="add a new one above it, on every member",
                )
            if self.keys.is_configured and (lacking := self._without(key.key_id)):
                raise ConflictError(
                    f"{', '.join(lacking)}: key {key.key_id} is not in cluster-key-file there",
                    hint="add it above the present one, then run: kingbus config reload",
                )
            change = key.announce_after(former, handed=not self.keys.is_configured)
            change.generation = announced.generation
            change.former_authorities.extend(announced.former_authorities)
            change.revoked.extend(announced.revoked)
            change.issued.extend(announced.issued)
            await self._propose(change)
            _log.info("changing the cluster key", key_id=key.key_id, former=former.key_id)
            return self._changed(change)

    def _changed(self, announced: ClusterKey) -> dict[str, Any]:
        return replies.RotatedKeyData(
            key_id=announced.key_id,
            waits_for=self._without(announced.key_id),
            clients=ended_by_next_change(announced),
        ).model_dump()

    async def rotate_authority(self, wanted: schema.RotateAuthority | None) -> dict[str, Any]:
        """Start the next generation of the authority for the members' certificates.

        Does nothing if it has already started.
        """
        async with self._lock:
            secret, announced = await self.keys.wait(), copy_of(self._settled())
            present = max(announced.generation, 1)
            if wanted and wanted.generation and present != wanted.generation:
                return _begun(announced)
            _check_clients(announced, wanted)
            announced.generation = present + 1
            former, coming = (Authority.of(secret, each) for each in (present, present + 1))
            _note_former(announced, former, coming)
            await self._propose(announced)
            _log.info("issuing new certificates for the members", generation=announced.generation)
            return _begun(announced)

    @property
    def revoked(self) -> Revocations:
        """The revoked client certificates, as known to this node."""
        return Revocations.of(self._relays.state.cluster_key)

    async def issue(self, wanted: schema.IssueCertificate) -> dict[str, Any]:
        """Issue a certificate for a client. Raises BadRequestError and ConflictError."""
        async with self._lock:
            secret, announced = await self.keys.wait(), copy_of(self._announced())
            issued = issue(Trust.of(secret, announced).authority, self.revoked, wanted)
            note_issued(announced, wanted.name, ttl=wanted.ttl)
            await self._propose(announced)
            _log.info("a client certificate was issued", name=wanted.name, until=issued["expires"])
            return issued

    async def revoke(self, wanted: schema.RevokeCertificate) -> list[dict[str, Any]]:
        """Refuse the client certificates of this name that were issued until now.

        Raises NotFoundError if there are none, unless forced: another cluster may have had the key.
        """
        async with self._lock:
            await self.keys.wait()  # a new cluster announces its key after its first election
            announced = copy_of(self._announced())
            known = {each.name for each in announced.issued}
            known.update(each.name for each in announced.revoked)
            if wanted.name not in known and not wanted.force:
                raise NotFoundError(
                    f"no valid certificate was issued to {wanted.name}",
                    hint="`kingbus ca issued` lists the names; to revoke certificates that are not "
                    f"listed: kingbus ca revoke {wanted.name} --force",
                )
            others = [each for each in announced.revoked if each.name != wanted.name]
            before = Revocations.of(announced).times.get(wanted.name, 0)
            if len(others) >= REVOKED_MAX:
                others.remove(_obsolete_revocation(others))
            issued = [each for each in announced.issued if each.name != wanted.name]
            del announced.revoked[:], announced.issued[:]
            announced.issued.extend(issued)
            # Always later than the last time, because clocks go back, and a leader's may be behind.
            now = max(int(time.time()), before + 1)
            revoked = RevokedCertificates(name=wanted.name, time=now)
            announced.revoked.extend([*others, revoked])
            await self._propose(announced)
            _log.info("client certificates were revoked", name=wanted.name)
            return [each.model_dump() for each in client_certificates(announced)]

    async def step(self) -> None:
        """On the leader: replace seals of other keys, then complete the change. Returns soon."""
        announced, secret = self._relays.state.cluster_key, self.keys.secret
        if announced is None or secret is None or secret.key_id != announced.key_id:
            return
        if not announced.former_id or not self._node.leadership.is_ready:
            return
        for channel in self._channels().values():
            await channel.source.reseal_password()
        certificate = self._relays.state.server_certificate
        if certificate is not None and certificate.key.key_id != secret.key_id:
            return  # `ListenerCertificate` will do so soon
        if self._without(announced.key_id):
            return
        # They name the former authority, and somebody with its key could impersonate this cluster.
        await self._revoke_tokens()
        async with self._lock:
            settled = copy_of(self._announced())  # a certificate may have been revoked meanwhile
            for of_former in ("former_id", "handed", "generation"):
                settled.ClearField(of_former)
            former = secret.chosen(announced.former_id)
            if former is None:  # already removed from cluster-key-file
                settled.ClearField("former_authorities")
                settled.ClearField("issued")
            else:
                before = Authority.of(former, max(announced.generation, 1))
                _note_former(settled, before, Authority.of(secret))
                # Whoever has the former key can issue certificates that stand for passwords. So
                # they are accepted only if that keeps a client from being locked out.
                settled.former_authorities[0].ends_clients = not ended_by_next_change(settled)
            await self._propose(settled)
        _log.info("every member has the new cluster key", key_id=announced.key_id)

    async def _revoke_tokens(self) -> None:
        state = self._relays.state
        for token in [each for each in state.join_tokens.values() if not each.used_by]:
            revoked = JoinToken(id=token.id, revoked=True)
            await propose(self._node, state, Command(join_token=revoked))
            _log.info("join token revoked, because the cluster key has changed", id=token.id)

    def warnings(self) -> Iterator[str]:
        """The members that a change waits for, in one sentence."""
        announced = self._relays.state.cluster_key
        if announced is None or not announced.former_id:
            return
        if lacking := self._without(announced.key_id):
            yield (
                f"{', '.join(lacking)}: no new cluster key yet; "
                "certificates of the former one stay valid until then"
            )

    def _announced(self) -> ClusterKey:
        announced = self._relays.state.cluster_key
        if announced is None:
            raise UnavailableError("the cluster has no key yet")
        return announced

    def _settled(self) -> ClusterKey:
        """The announcement. Raises ConflictError during a change."""
        announced = self._announced()
        if announced.former_id:
            lacking = ", ".join(self._without(announced.key_id)) or "the leader"
            raise ConflictError(
                f"the last change of the cluster key is not complete: it waits for {lacking}",
                hint="start these members, or remove them",
            )
        return announced

    def _without(self, key_id: str) -> list[str]:
        """The names of the members that have not announced this key."""
        known = self._relays.state.members
        return sorted(
            member.name
            for member in self._node.cluster
            if member.id not in known or key_id not in known[member.id].key_ids
        )

    async def _propose(self, announced: ClusterKey) -> None:
        await propose(self._node, self._relays.state, Command(cluster_key=announced))


def _note_former(announced: ClusterKey, former: Authority, present: Authority) -> None:
    """Keep what clients need that only know the former authority."""
    noted = former.followed_by(present)
    known = [
        FormerAuthority(certificate=noted.certificate, successor=noted.successor),
        *announced.former_authorities,
    ]
    announced.ClearField("former_authorities")
    announced.former_authorities.extend(known[:FORMER_MAX])
    note_change(announced)


def _begun(announced: ClusterKey) -> dict[str, Any]:
    return replies.RotatedAuthorityData(
        generation=max(announced.generation, 1), clients=ended_by_next_change(announced)
    ).model_dump()


def _check_clients(
    announced: ClusterKey, wanted: schema.RotateKey | schema.RotateAuthority | None
) -> None:
    """Raise ConflictError if the change would end certificates of clients, unless forced."""
    ended = ended_by_next_change(announced)
    if ended and not (wanted and wanted.force):
        raise ConflictError(
            f"this would end the certificates of clients: {_shown(ended)}",
            hint="--force ends them; to issue new ones first: kingbus ca issue NAME",
        )


def _shown(names: Sequence[str]) -> str:
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def _obsolete_revocation(revoked: Iterable[RevokedCertificates]) -> RevokedCertificates:
    """A revocation whose certificates are invalid by now anyway. Raises ConflictError without one.

    The others stay as long as there is room, because an operator's file may still name the
    authority that issued them.
    """
    found = next((each for each in revoked if each.changes >= CHANGES_MAX), None)
    if found is None:
        raise ConflictError(
            f"the certificates of {REVOKED_MAX} names are revoked",
            hint="run `kingbus ca rotate` twice: this ends all earlier certificates, unless a file "
            "still names the former authority",
        )
    return found
