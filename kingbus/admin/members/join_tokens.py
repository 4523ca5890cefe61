"""Join tokens, each of which lets one node join the cluster without any other credentials.

The node first asks the admin API for the cluster's certificate authority and the members' peer URLs (`introduce`).
These are not secret, and the node verifies them with the token's fingerprint. The node then calls a member over TLS
with the token's secret, and `JoinCallHandler` answers that call. The leader checks the token, connects back to the
node, records who uses the token, and adds the member (`admit`). The answer contains the cluster key.

A node with `apply-changes` asks to join by itself (`ListedNodeAdmission`), and its proof is the cluster key. Whoever
has that key can already issue a member's certificate, so the call gives it nothing new. The reply has no secret. The
leader admits the node with a join token that it makes for this purpose, so the node is dialled back, and nobody can
fetch the key in the new member's name.
"""

import contextlib
import json
import secrets
import ssl
from base64 import b64decode, b64encode
from dataclasses import dataclass
from typing import Annotated, Any, Final
from urllib.parse import urlsplit

from google.protobuf.message import DecodeError
from pydantic import Field, StrictBool, StrictInt

from kingbus.admin.api.errors import (
    BadRequestError,
    ConflictError,
    GoneError,
    NotFoundError,
    UnavailableError,
    body_of,
    status_of,
)
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.api.schema import DURATION_VALIDATOR, Body, Data, time_text
from kingbus.admin.api.token_text import TokenText, hash_of, id_of, new_secret
from kingbus.admin.api.validation import validated
from kingbus.admin.common.audit import AuditLogWriter
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    ForwardedLeaderOperation,
    HttpRequestContext,
    LeaderRoute,
    LostReplyRetryRule,
    Route,
)
from kingbus.admin.common.proposals import propose
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.keys.rotation import wait_for_current_and_former_cas
from kingbus.admin.members.changes import MemberOperations, member_list_from_state, was_member_added
from kingbus.admin.members.models import AddMember, MemberData
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import ChangeKind, MemberChange
from kingbus.base.membership.errors import JointConfigurationError
from kingbus.base.membership.member import Member, normalize_url
from kingbus.base.pb.command_pb2 import Command, JoinToken, Sealed
from kingbus.base.security.secrets import ClusterKeyring, Secret, SecretError
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.configuration import describe_exceeded_token_limit
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.transport.errors import CallRefusedError

JOIN_RPC_METHOD: Final = "join"
JOIN_PATH: Final = "/join"
ADMIT_MEMBER_PATH: Final = "/internal/join"
_JOIN_TOKENS_PATH: Final = "/tokens"
_CREATE_TOKEN_HINT: Final = "create another one: kingbus token create"

TOKEN_SECONDS = 3600
TOKEN_SECONDS_MAX = 365 * 86400

LISTED_JOIN_RPC_METHOD: Final = "join-listed"
_ADMIT_LISTED_PATH: Final = "/internal/join-listed"
_LISTED_TOKEN_SECONDS: Final = 600

_log = get_logger("admin")


class CreateToken(Body):
    """A request for a one-time token with which a new node can join the cluster within `ttl` seconds.

    A client that has generated the token's secret itself sends the secret's SHA-256 hash. Otherwise the node generates
    the secret, and the reply contains the whole token.
    """

    learner: StrictBool = False
    ttl: Annotated[StrictInt, Field(ge=1, le=TOKEN_SECONDS_MAX), DURATION_VALIDATOR] = TOKEN_SECONDS
    secret_hash: Annotated[str, Field(pattern=r"^([0-9a-f]{64})?$")] = ""


class NameToken(Body):
    """A request that identifies a join token by its id."""

    id: Annotated[str, Field(min_length=1, max_length=64)]


class AskToJoin(Body):
    """A joining node's request to a member, sent over TLS: the join token's secret and the new member's details."""

    secret: Annotated[str, Field(min_length=1, max_length=256)]
    member: AddMember


class AdmitMember(Body):
    """An internal request that asks the leader to add a node which presented a join token. It carries the SHA-256 hash
    of the token's secret, not the secret itself.
    """

    secret_hash: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    member: AddMember


class TokenData(Data):
    """A one-time token with which a new node can join the cluster. `state` is `open` (still usable), `used` or
    `expired`.
    """

    id: str
    state: str
    learner: bool
    created: str | None
    expires: str | None
    used_by: str | None


class NewTokenData(TokenData):
    """A newly created token with which one node can join the cluster. `fingerprint` identifies the cluster's
    certificate authority.

    `token` is the full token text, or null if the client generated the token's secret itself.
    """

    fingerprint: str
    token: str | None


class IntroductionData(Data):
    """The information that a new node needs to join the cluster: the members' peer URLs, and the CA certificate
    (`authority`) with which to verify them.

    `address` is the IP address that the request came from. `former` holds pairs of PEM certificates which prove that
    the current CA succeeds the CA named in an older join token.
    """

    cluster_id: str
    authority: str
    former: list[list[str]]
    peer_urls: list[str]
    address: str | None


@dataclass(eq=False, kw_only=True)
class JoinTokenOperations:
    """The admin operations for the one-time tokens with which new nodes join the cluster.

    `encrypts` says whether this node uses TLS with other nodes. Tokens require TLS, because a joining node is sent the
    cluster's encryption key.
    """

    TAG = "members"

    node: RaftDriver
    relays: RelayStateMachine
    keys: ClusterKeyDistributor
    members: MemberOperations
    forward: Forward
    encrypts: bool

    @Route("GET", _JOIN_TOKENS_PATH, role=AdminApiRole.READ, summary="The join tokens, without their secrets")
    def list_tokens(self) -> list[TokenData]:
        """List the join tokens, newest first."""
        tokens = self.relays.state.join_tokens.values()
        newest = sorted(tokens, key=lambda each: (-each.created, each.id))
        now = read_voters_time(self.node)
        return [describe_join_token(each, now) for each in newest]

    @Route(
        "POST",
        _JOIN_TOKENS_PATH,
        role=AdminApiRole.ADMIN,
        summary="Create a token with which one node may join",
        audit_words="create/created a join token",
        body_is_optional=True,
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def create(self, request: CreateToken) -> NewTokenData:
        """Create a one-time token with which a node can join the cluster. Generate the token's secret unless the client
        sent its own secret's hash. Only the hash is sent to the Raft leader.
        """
        secret = None if request.secret_hash else new_secret()
        if secret is not None:
            request = request.model_copy(update={"secret_hash": hash_of(secret)})
        stored = await self.forward("POST", _JOIN_TOKENS_PATH, request.model_dump())
        token = None
        if secret is not None:
            token = TokenText(fingerprint=stored["fingerprint"], secret=secret).reveal()
        return NewTokenData(**stored, token=token)

    @ForwardedLeaderOperation("POST", _JOIN_TOKENS_PATH, needs_peer_port=True)
    async def store(self, request: CreateToken) -> dict[str, Any]:
        """On the leader, write a new join token's hash and expiry time to the Raft log, and return the token's
        description. Repeating the call with the same secret is safe.
        """
        if not self.encrypts:
            raise ConflictError(
                "a node that joins with a token gets the cluster key over TLS, but tls.peer.mode is disabled",
                hint="join without a token: kingbus join --token-file",
            )
        authority = (await wait_for_current_and_former_cas(self.keys)).trusted_authorities.authority
        now = int(read_voters_time(self.node))
        token = JoinToken(
            id=id_of(request.secret_hash),
            secret_hash=bytes.fromhex(request.secret_hash),
            learner=request.learner,
            created=now,
            expires=now + request.ttl,
        )
        if reason := describe_exceeded_token_limit(self.relays.state, token):
            raise ConflictError(reason, hint="revoke join tokens that are no longer needed: kingbus token revoke ID")
        await self._propose_join_token(token)
        _log.info("join token created", id=token.id, learner=token.learner)
        return {**describe_join_token(token, now).model_dump(), "fingerprint": authority.fingerprint}

    @LeaderRoute(
        "DELETE",
        _JOIN_TOKENS_PATH,
        role=AdminApiRole.ADMIN,
        summary="Revoke a join token",
        audit_words="revoke/revoked a join token",
        build_reply_method=list_tokens,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=404,
            is_done=lambda applied, body: body["id"] not in applied.cluster_wide_state.join_tokens,
        ),
    )
    async def revoke(self, request: NameToken) -> str:
        """Revoke a join token, so that no node can join the cluster with it. Raises NotFoundError for an unknown id."""
        if request.id not in self.relays.state.join_tokens:
            raise NotFoundError(f"no such join token: {request.id}", hint="kingbus token list")
        await self._propose_join_token(JoinToken(id=request.id, revoked=True))
        _log.info("join token revoked", id=request.id)
        return ""

    def _add_client_ip_to_reply(self, result: dict[str, Any], call: HttpRequestContext) -> dict[str, Any]:
        return {**result, "address": call.host}

    @LeaderRoute(
        "POST",
        JOIN_PATH,
        role=AdminApiRole.NONE,
        summary="Give a joining node the cluster's CA certificate and peer URLs",
        description="Needs no credentials: the reply has no secret, and the node verifies it by "
        "the fingerprint in its token.",
        reply_data_type=IntroductionData,
        is_read_only_post=True,
        reveals_no_channel_data=True,
        build_reply_method=_add_client_ip_to_reply,
    )
    async def introduce(self, request: NameToken) -> dict[str, Any]:
        """Return the cluster's CA certificate and peer URLs to a node that wants to join, so that it can verify the
        cluster before it sends its join token's secret.
        """
        self._find_join_token(request.id)
        lineage = await wait_for_current_and_former_cas(self.keys)
        leader_id = self.node.status().leader_id
        members = sorted(self.node.cluster, key=lambda each: each.id != leader_id)
        return {
            "cluster_id": f"{self.node.cluster.cluster_id:x}",
            "authority": lineage.trusted_authorities.authority.certificate(),
            "former": [
                [ssl.DER_cert_to_PEM_cert(der) for der in (each.certificate, each.successor_certificate)]
                for each in lineage.former
            ],
            "peer_urls": [url for each in members for url in each.peer_urls],
        }

    @ForwardedLeaderOperation(
        "POST",
        ADMIT_MEMBER_PATH,
        needs_peer_port=True,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=409,
            is_done=lambda applied, body: was_member_added(applied, body["member"]),
            build_success_reply=member_list_from_state,
        ),
    )
    async def admit(self, request: AdmitMember) -> list[MemberData]:
        """On the leader, add a node that presents a valid join token to the cluster, and return the list of members.

        The same node may repeat the request. The token is marked as used before the node is added, so that one token
        can never add two nodes.
        """
        token = self._require_usable_token(request)
        learner = token.learner or request.member.learner
        member = request.member.model_copy(update={"learner": learner, "promote": not learner})
        is_added = await self.members.validate_joining_member(member)
        if not is_added:
            self.check_name_and_url_unused(member)
        used = copy_protobuf_message(token)
        if not token.used_by:
            used.used_by, used.peer_url = member.name, normalize_url(member.peer_url)
            used.members_index = self.node.cluster.index
            await self._propose_join_token(used)
            if self.relays.state.join_tokens.get(token.id) != used:
                # Our write to mark the join token as used had no effect, because another node used the token first or
                # it was revoked. Validate the token again to raise the matching error.
                self._require_usable_token(request)
            _log.info("join token used", id=token.id, member=member.name)
        return await self.members.add_validated_member(member, is_added=is_added)

    def check_name_and_url_unused(self, request: AddMember) -> None:
        """Raise MembershipError if another cluster member already has the joining node's name or peer URL. This is
        checked early, so that a doomed attempt does not use up the one-time join token.
        """
        member = Member(id=0, name=request.name, peer_urls=(normalize_url(request.peer_url),))
        # Ignore a Raft membership change that is still in progress (a joint configuration), because it will soon be
        # complete.
        with contextlib.suppress(JointConfigurationError):
            self.node.cluster.check(MemberChange(kind=ChangeKind.ADD, member=member))

    def _find_join_token(self, token_id: str) -> JoinToken:
        token = self.relays.state.join_tokens.get(token_id)
        if token is None:
            raise NotFoundError(
                f"this cluster has no join token {token_id}: it was revoked, or belongs to another cluster",
                hint=_CREATE_TOKEN_HINT,
            )
        return token

    def _require_usable_token(self, request: AdmitMember) -> JoinToken:
        """Return the stored join token whose secret the joining node presented. Raises NotFoundError for an unknown
        token or a wrong secret, and GoneError if the token has expired or was used by another node.
        """
        token = self._find_join_token(id_of(request.secret_hash))
        if not secrets.compare_digest(token.secret_hash.hex(), request.secret_hash):
            raise NotFoundError(f"the secret does not match join token {token.id}", hint=_CREATE_TOKEN_HINT)
        if token.used_by and not self._is_retry_by_same_node(token, request.member):
            raise GoneError(f"join token {token.id} was used by {token.used_by}", hint=_CREATE_TOKEN_HINT)
        if token.expires <= read_voters_time(self.node):
            at = time_text(token.expires)
            raise GoneError(f"join token {token.id} expired at {at}", hint=_CREATE_TOKEN_HINT)
        return token

    def _is_retry_by_same_node(self, token: JoinToken, member: AddMember) -> bool:
        """Return whether the request comes from the node that already used this one-time join token, and is a retry
        before that node has ever run as a cluster member.
        """
        if (token.used_by, token.peer_url) != (member.name, normalize_url(member.peer_url)):
            return False
        known = self.node.cluster.named(member.name)
        # The join token is marked as used, but its node is not a member. Allow a retry only if the membership has not
        # changed since, or else a node that was added and then removed could rejoin with the same token.
        if known is None:
            return self.node.cluster.index == token.members_index
        return known.id not in self.relays.state.members

    async def _propose_join_token(self, token: JoinToken) -> None:
        await propose(self.node, self.relays.state, Command(join_token=token))


@dataclass(eq=False, kw_only=True)
class JoinCallHandler:
    """Handles the peer call with which a new node presents its join token. `forward` sends a request to the Raft
    leader.
    """

    forward: Forward
    keys: ClusterKeyDistributor
    audit: AuditLogWriter

    async def handle_join_request(self, _caller: int, body: bytes) -> bytes:
        """Handle a new node's request to join the cluster with a token. Return a JSON reply with the members and the
        cluster's encryption key, or with the error. The call must arrive over TLS.
        """
        try:
            answer = {"status": 200, "body": await self._admit_joining_node(body)}
        except KingbusError as error:
            answer = {"status": status_of(error), "body": body_of(error)}
        return json.dumps(answer).encode()

    async def _admit_joining_node(self, body: bytes) -> dict[str, Any]:
        try:
            request = validated(AskToJoin, json.loads(body))
        except ValueError, RecursionError:
            raise BadRequestError("the body is not JSON") from None
        try:
            member = request.member.seen_from(None)
        except ValueError as error:
            raise BadRequestError(str(error)) from None
        if not member.dial_back:
            raise BadRequestError("member.dial_back is required")
        secret_hash = hash_of(Secret(request.secret))
        who = f"(join token {id_of(secret_hash)})"
        admitted = {"secret_hash": secret_hash, "member": member.model_dump(mode="json", exclude_unset=True)}
        try:
            members = await self.forward("POST", ADMIT_MEMBER_PATH, admitted)
        except KingbusError as error:
            # Write a refused join attempt to the replicated audit log only if its token exists. Anybody can send
            # invented tokens, and could otherwise flood that log.
            is_known = status_of(error) not in {NotFoundError.http_status, UnavailableError.http_status}
            await self._audit_join_attempt(who, member, refusal=str(error), replicate=is_known)
            raise
        await self._audit_join_attempt(who, member)
        return {"members": members, "cluster_key": (await self.keys.export_keys_for_peer()).hex()}

    async def _audit_join_attempt(
        self, who: str, member: AddMember, *, refusal: str = "", replicate: bool = True
    ) -> None:
        await self.audit.record_request(
            who=who,
            address=escape_and_truncate(urlsplit(member.peer_url).hostname or ""),
            action="join",
            details=json.dumps({"name": member.name, "peer_url": escape_and_truncate(member.peer_url)}),
            refusal=refusal,
            replicate=replicate,
        )


def describe_join_token(token: JoinToken, now: float) -> TokenData:
    """Build the admin API's description of a cluster join token, whose state is `open`, `used` or `expired` at the Unix
    time `now`.
    """
    state = "used" if token.used_by else "expired" if token.expires <= now else "open"
    return TokenData(
        id=token.id,
        state=state,
        learner=token.learner,
        created=time_text(token.created),
        expires=time_text(token.expires),
        used_by=token.used_by or None,
    )


def encode_join_request(member: AddMember, keys: ClusterKeyring) -> bytes:
    """Build the body of the call, with a proof for each key of the file. The cluster may use any of them."""
    text = member.model_dump_json(exclude_unset=True)
    proofs = [each.encrypt_text("", _purpose(text)).SerializeToString() for each in (keys, *keys.decrypt_only_keys)]
    return json.dumps({"member": text, "proofs": [b64encode(each).decode() for each in proofs]}).encode()


def decode_join_request(body: bytes, keys: ClusterKeyring) -> AddMember:
    """Return the node that asks. Raises CallRefusedError unless it has the cluster's present key."""
    try:
        request = json.loads(body)
        text = str(request["member"])
        proofs = [Sealed.FromString(b64decode(each)) for each in request["proofs"]]
        keys.open(next((each for each in proofs if each.key_id == keys.key_id), Sealed()), _purpose(text))
        member = validated(AddMember, json.loads(text))
    except SecretError:
        raise CallRefusedError(403, "the node's cluster-key-file lacks the cluster's key") from None
    except ValueError, KeyError, TypeError, RecursionError, DecodeError, KingbusError:
        raise CallRefusedError(400, "not a request to join") from None
    if not member.dial_back:
        raise CallRefusedError(400, "member.dial_back is required")
    return member


def _purpose(member: str) -> str:
    return f"request to join: {member}"


@dataclass(eq=False, kw_only=True)
class ListedNodeAdmission:
    """Answers such a node at any member, and adds it at the leader."""

    node: RaftDriver
    keys: ClusterKeyDistributor
    members: MemberOperations
    tokens: JoinTokenOperations
    forward: Forward
    audit: AuditLogWriter

    async def handle_join_request(self, _caller: int, body: bytes) -> bytes:
        try:
            member = decode_join_request(body, await self.keys.wait_for_cluster_key())
            was_added = await self.forward(
                "POST", _ADMIT_LISTED_PATH, member.model_dump(mode="json", exclude_unset=True)
            )
        except CallRefusedError:
            raise
        except KingbusError as error:
            raise CallRefusedError(status_of(error), error.explain()) from error
        if was_added:
            details = json.dumps({"name": member.name, "peer_url": member.peer_url})
            await self.audit.record_request(who="(cluster key)", address="", action="join", details=details)
        return b""

    @ForwardedLeaderOperation("POST", _ADMIT_LISTED_PATH, needs_peer_port=True)
    async def admit_listed(self, request: AddMember) -> bool:
        """Add the node as a learner that will be promoted, unless it is a member. Return whether it was added."""
        known = self.node.cluster.named(request.name)
        if known is not None and normalize_url(request.peer_url) in known.peer_urls:
            return False
        # The node repeats a refused request, which must not leave a token behind each time.
        await self.members.validate_joining_member(request)
        self.tokens.check_name_and_url_unused(request)
        secret_hash = hash_of(new_secret())
        await self.tokens.store(CreateToken(ttl=_LISTED_TOKEN_SECONDS, secret_hash=secret_hash))
        await self.tokens.admit(AdmitMember(secret_hash=secret_hash, member=request))
        return True
