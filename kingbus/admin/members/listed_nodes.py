"""Admits a node with `apply-changes` that asks to join by itself. Its proof is the cluster key.

Whoever has that key can already issue a member's certificate, so the call gives it nothing new. The reply has no
secret. The leader admits the node with a join token that it makes for this purpose, so the node is dialled back, and
nobody can fetch the key in the new member's name.
"""

import json
from base64 import b64decode, b64encode
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import DecodeError

from kingbus.admin.api.errors import status_of
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.api.token_text import hash_of, new_secret
from kingbus.admin.api.validation import validated
from kingbus.admin.common.audit import AuditLogWriter
from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.members import models
from kingbus.admin.members.changes import MemberOperations
from kingbus.admin.members.join_tokens import AdmitMember, CreateToken, JoinTokenOperations
from kingbus.base.errors import KingbusError
from kingbus.base.membership.member import normalize_url
from kingbus.base.pb.command_pb2 import Sealed
from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.transport.errors import CallRefusedError

LISTED_JOIN_RPC_METHOD: Final = "join-listed"
_ADMIT_PATH: Final = "/internal/join-listed"
_TOKEN_SECONDS: Final = 600


def encode_join_request(member: models.AddMember, keys: ClusterKeyring) -> bytes:
    """Build the body of the call, with a proof for each key of the file. The cluster may use any of them."""
    text = member.model_dump_json(exclude_unset=True)
    proofs = [each.encrypt_text("", _purpose(text)).SerializeToString() for each in (keys, *keys.decrypt_only_keys)]
    return json.dumps({"member": text, "proofs": [b64encode(each).decode() for each in proofs]}).encode()


def decode_join_request(body: bytes, keys: ClusterKeyring) -> models.AddMember:
    """Return the node that asks. Raises CallRefusedError unless it has the cluster's present key."""
    try:
        request = json.loads(body)
        text = str(request["member"])
        proofs = [Sealed.FromString(b64decode(each)) for each in request["proofs"]]
        keys.open(next((each for each in proofs if each.key_id == keys.key_id), Sealed()), _purpose(text))
        member = validated(models.AddMember, json.loads(text))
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
            was_added = await self.forward("POST", _ADMIT_PATH, member.model_dump(mode="json", exclude_unset=True))
        except CallRefusedError:
            raise
        except KingbusError as error:
            raise CallRefusedError(status_of(error), error.explain()) from error
        if was_added:
            details = json.dumps({"name": member.name, "peer_url": member.peer_url})
            await self.audit.record_request(who="(cluster key)", address="", action="join", details=details)
        return b""

    @ForwardedLeaderOperation("POST", _ADMIT_PATH, needs_peer_port=True)
    async def admit_listed(self, request: models.AddMember) -> bool:
        """Add the node as a learner that will be promoted, unless it is a member. Return whether it was added."""
        known = self.node.cluster.named(request.name)
        if known is not None and normalize_url(request.peer_url) in known.peer_urls:
            return False
        # The node repeats a refused request, which must not leave a token behind each time.
        await self.members.validate_joining_member(request)
        self.tokens.check_name_and_url_unused(request)
        secret_hash = hash_of(new_secret())
        await self.tokens.store(CreateToken(ttl=_TOKEN_SECONDS, secret_hash=secret_hash))
        await self.tokens.admit(AdmitMember(secret_hash=secret_hash, member=request))
        return True
