"""Join tokens: each lets one node join the cluster without any other credentials.

The node asks the admin API for the cluster's certificate authority and the members' peer URLs
(`introduce`), which are not secret and are verified with the token's fingerprint. Then it calls a
member over TLS with the token's secret. The leader checks the token, dials the node back, records
who uses the token, and adds the member (`admit`). The answer contains the cluster key.

`JoinTokens` is the part of the leader, `Reception` that of the member that is called.
"""

import contextlib
import json
import secrets
import ssl
import time
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from kingbus.admin import schema, views
from kingbus.admin.audit import Audit
from kingbus.admin.cluster_key import KeyDistribution
from kingbus.admin.errors import (
    BadRequestError,
    ConflictError,
    GoneError,
    NotFoundError,
    UnavailableError,
    body_of,
    status_of,
)
from kingbus.admin.issuing import present_lineage
from kingbus.admin.packing import Forward
from kingbus.admin.proposing import propose
from kingbus.admin.token_text import hash_of, id_of
from kingbus.admin.validation import validated
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.membership.cluster import ChangeKind, MemberChange
from kingbus.membership.errors import JointConfigurationError
from kingbus.membership.member import Member, normalize_url
from kingbus.node.node import Node
from kingbus.pb.command_pb2 import Command, JoinToken
from kingbus.relay.relays import Relays
from kingbus.secrets import Secret
from kingbus.state.contents import copy_of
from kingbus.state.join_tokens import limit_reached
from kingbus.texts import plain

if TYPE_CHECKING:
    from kingbus.admin.members import MemberOperations

CALL_METHOD: Final = "join"
ADMIT: Final = "/internal/join"
_CREATE_HINT: Final = "create another one: kingbus token create"

_log = get_logger("admin")


class JoinTokens:
    """Creates, revokes and accepts tokens, on the leader.

    Unless this member `encrypts` what it sends to others, no token can be used.
    """

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        keys: KeyDistribution,
        members: "MemberOperations",
        encrypts: bool,
    ) -> None:
        self._node = node
        self._relays = relays
        self._keys = keys
        self._members = members
        self._encrypts = encrypts

    async def create(self, wanted: schema.CreateToken) -> dict[str, Any]:
        """Store a new token. Repeating this with the same secret is not an error."""
        if not self._encrypts:
            raise ConflictError(
                "a node that joins with a token gets the cluster key over TLS, but tls.peer.mode"
                " is disabled",
                hint="join without a token: kingbus join --token-file",
            )
        authority = (await present_lineage(self._keys)).trust.authority
        now = int(time.time())
        token = JoinToken(
            id=id_of(wanted.secret_hash),
            secret_hash=bytes.fromhex(wanted.secret_hash),
            learner=wanted.learner,
            created=now,
            expires=now + wanted.ttl,
        )
        if reason := limit_reached(self._relays.state, token):
            raise ConflictError(reason, hint="revoke some: kingbus token revoke ID")
        await self._propose(token)
        _log.info("join token created", id=token.id, learner=token.learner)
        return {
            **views.join_token(token, now).model_dump(),
            "fingerprint": authority.fingerprint,
        }

    async def revoke(self, wanted: schema.NameToken) -> str:
        """Revoke a token. Raises NotFoundError."""
        if wanted.id not in self._relays.state.join_tokens:
            raise NotFoundError(f"no such join token: {wanted.id}", hint="kingbus token list")
        await self._propose(JoinToken(id=wanted.id, revoked=True))
        _log.info("join token revoked", id=wanted.id)
        return ""

    async def forget(self, name: str) -> None:
        """A new member gets this name without a token.

        The token that an earlier member of this name used must not prevent it from requesting the
        cluster key.
        """
        if self._node.cluster.named(name) is not None:
            return
        used = [each for each in self._relays.state.join_tokens.values() if each.used_by == name]
        for token in used:
            await self._propose(JoinToken(id=token.id, revoked=True))

    async def introduce(self, wanted: schema.NameToken) -> dict[str, Any]:
        """What a node must know before it can present its token."""
        self._find(wanted.id)
        lineage = await present_lineage(self._keys)
        leader_id = self._node.status().leader_id
        members = sorted(self._node.cluster, key=lambda each: each.id != leader_id)
        return {
            "cluster_id": f"{self._node.cluster.cluster_id:x}",
            "authority": lineage.trust.authority.certificate(),
            "former": [
                [ssl.DER_cert_to_PEM_cert(der) for der in (each.certificate, each.successor)]
                for each in lineage.former
            ],
            "peer_urls": [url for each in members for url in each.peer_urls],
        }

    async def admit(self, wanted: schema.AdmitMember) -> list[dict[str, Any]]:
        """Add the node that has the token; returns the members.

        Repeating this for the same node is not an error. The token is marked as used before the
        node is added, so that it never adds two.
        """
        token = self._usable(wanted)
        learner = token.learner or wanted.member.learner
        member = wanted.member.model_copy(update={"learner": learner, "promote": not learner})
        is_added = await self._members.check_new(member)
        if not is_added:
            self._check_free(member)
        used = copy_of(token)
        if not token.used_by:
            used.used_by, used.peer_url = member.name, normalize_url(member.peer_url)
            used.members_index = self._node.cluster.index
            await self._propose(used)
            if self._relays.state.join_tokens.get(token.id) != used:
                self._usable(wanted)  # another node was faster, or the token was revoked
            _log.info("join token used", id=token.id, member=member.name)
        return await self._members.add_checked(member, is_added=is_added)

    def _check_free(self, wanted: schema.AddMember) -> None:
        """Raise MembershipError if name or address are in use, without using up the token."""
        member = Member(id=0, name=wanted.name, peer_urls=(normalize_url(wanted.peer_url),))
        with contextlib.suppress(JointConfigurationError):  # which will soon be complete
            self._node.cluster.check(MemberChange(kind=ChangeKind.ADD, member=member))

    def _find(self, token_id: str) -> JoinToken:
        token = self._relays.state.join_tokens.get(token_id)
        if token is None:
            raise NotFoundError(
                f"this cluster has no join token {token_id}: it was revoked, or belongs to"
                " another cluster",
                hint=_CREATE_HINT,
            )
        return token

    def _usable(self, wanted: schema.AdmitMember) -> JoinToken:
        """The token, if this node may join with it now."""
        token = self._find(id_of(wanted.secret_hash))
        if not secrets.compare_digest(token.secret_hash.hex(), wanted.secret_hash):
            raise NotFoundError(f"this is not join token {token.id}", hint=_CREATE_HINT)
        if token.used_by and not self._is_joining(token, wanted.member):
            raise GoneError(f"join token {token.id} was used by {token.used_by}", hint=_CREATE_HINT)
        if token.expires <= time.time():
            at = schema.time_text(token.expires)
            raise GoneError(f"join token {token.id} expired at {at}", hint=_CREATE_HINT)
        return token

    def _is_joining(self, token: JoinToken, member: schema.AddMember) -> bool:
        """Whether this is the node that used the token, and it has not taken part yet."""
        if (token.used_by, token.peer_url) != (member.name, normalize_url(member.peer_url)):
            return False
        known = self._node.cluster.named(member.name)
        if known is None:  # it was never added, or it was removed
            return self._node.cluster.index == token.members_index
        return known.id not in self._relays.state.members

    async def _propose(self, token: JoinToken) -> None:
        await propose(self._node, self._relays.state, Command(join_token=token))


class Reception:
    """Answers nodes that join. `forward` makes the leader perform an operation."""

    def __init__(
        self,
        *,
        forward: Forward,
        keys: KeyDistribution,
        audit: Audit | None = None,
    ) -> None:
        self._forward = forward
        self._keys = keys
        self._audit = audit

    async def handle_call(self, _caller: int, body: bytes) -> bytes:
        """Answer a node's request to be added, which must arrive over TLS."""
        try:
            answer = {"status": 200, "body": await self._admit(body)}
        except KingbusError as error:
            answer = {"status": status_of(error), "body": body_of(error)}
        return json.dumps(answer).encode()

    async def _admit(self, body: bytes) -> dict[str, Any]:
        try:
            asked = validated(schema.AskToJoin, json.loads(body))
        except (ValueError, RecursionError):
            raise BadRequestError("the body is not JSON") from None
        try:
            member = asked.member.seen_from(None)
        except ValueError as error:
            raise BadRequestError(str(error)) from None
        if not member.dial_back:
            raise BadRequestError("member.dial_back is required")
        secret_hash = hash_of(Secret(asked.secret))
        who = f"(join token {id_of(secret_hash)})"
        admitted = {
            "secret_hash": secret_hash,
            "member": member.model_dump(mode="json", exclude_unset=True),
        }
        try:
            members = await self._forward("POST", ADMIT, admitted)
        except KingbusError as error:
            # Anybody can invent tokens, and without a leader nobody has checked this one.
            is_known = status_of(error) not in {NotFoundError.status, UnavailableError.status}
            await self._note(who, member, refusal=str(error), replicate=is_known)
            raise
        await self._note(who, member)
        return {"members": members, "cluster_key": (await self._keys.in_use()).hex()}

    async def _note(
        self, who: str, member: schema.AddMember, *, refusal: str = "", replicate: bool = True
    ) -> None:
        if self._audit is not None:
            await self._audit.note(
                who=who,
                address=plain(urlsplit(member.peer_url).hostname or ""),
                action="join",
                details=json.dumps({"name": member.name, "peer_url": plain(member.peer_url)}),
                refusal=refusal,
                replicate=replicate,
            )
