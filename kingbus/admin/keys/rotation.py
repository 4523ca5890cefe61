"""Rotates the cluster's encryption key and its certificate authority (CA) without interrupting service.

The new key is announced in the Raft log. Nodes either decrypt it from that entry with the former key, or already have
it in their `cluster-key-file`. The leader then re-encrypts the stored secrets. Until every node has the new key, nodes
keep using certificates derived from the former key, so that a node that was down can return.

The CA is derived from the key and a generation number, and nodes refuse each other's certificates of an earlier
generation.

The CA also issues TLS client certificates, for admin API users and for replicas whose account has a REQUIRE clause, and
these can be revoked by name. It signs each client's public key; the private key stays with the client. The clients'
names are recorded in the Raft log (`ClusterKey`), which is needed for revoking certificates and rotating the authority.
"""

import hashlib
import secrets
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

import trio
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError, UnavailableError
from kingbus.admin.common.operation import LeaderRoute, Route
from kingbus.admin.common.proposals import NodeLaggingError, catch_up, propose
from kingbus.admin.keys import models
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import (
    ClusterKey,
    Command,
    FormerAuthority,
    IssuedCertificates,
    JoinToken,
    RevokedCertificates,
)
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.authority import (
    AuthorityLineage,
    ClientPublicKey,
    ClusterCertificateAuthority,
    TrustedAuthorities,
)
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.texts import format_and_n_more_suffix, format_shell_arguments
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

_log = get_logger("admin")

FORMER_CA_CERTIFICATES_MAX: Final = 4
"""How many former CA certificates are kept, so that clients which still trust one can verify its successor. Each adds 1
kB to every Raft snapshot.
"""
REVOKED_MAX: Final = 100
"""The maximum number of client names on the list of revoked TLS certificates. Each adds up to 85 bytes to every Raft
snapshot.
"""
_CERTIFICATES_PATH: Final = "/authority/certificates"
CLIENT_NAMES_IN_ERROR_MAX: Final = 10
"""The most clients that an error message lists by name."""

CERTIFIED_CLIENT_NAMES_MAX: Final = 1000
"""The maximum number of client names with valid TLS certificates. Each name adds up to 75 bytes to every
Raft snapshot.
"""
CA_ROTATIONS_UNTIL_CERT_INVALID: Final = 2
"""A client certificate is no longer valid after this many rotations of the cluster's certificate authority, unless an
operator's CA file still names the old authority.
"""


class KeyRotationOperations:
    """The admin operations that rotate the cluster's encryption key and certificate authority, and that issue and
    revoke TLS client certificates.

    `reseal_passwords` re-encrypts the replication passwords of all channels with the current key.
    """

    TAG = "keys"

    def __init__(
        self,
        *,
        node: RaftDriver,
        relays: RelayStateMachine,
        keys: ClusterKeyDistributor,
        reseal_passwords: Callable[[], Awaitable[None]],
    ) -> None:
        self._node = node
        self._relays = relays
        self.keys = keys
        self.resealers = [reseal_passwords]
        """The functions that a key rotation calls to re-encrypt the stored passwords with the new key, one for each
        kind of password.
        """
        self._lock = trio.Lock()

    @Route(
        "GET",
        "/authority",
        openapi_tag="node",
        role=AdminApiRole.NONE,
        summary="The cluster's certificate authority",
        reveals_no_channel_data=True,
    )
    def authority(self) -> models.AuthorityData:
        """Return the cluster's current and former CA certificates, with which clients verify the nodes. Raises
        UnavailableError if this node lacks the cluster key from which the CA is derived.
        """
        lineage = self.keys.client_ca_history
        if lineage is None:
            raise UnavailableError(
                "this node does not have the cluster key yet",
                hint="a new cluster creates its key as soon as a majority of its nodes are running",
            )
        drawn = self._relays.state.drawn_identity
        return models.AuthorityData(
            identity=hashlib.sha256(b"identity %d" % drawn).hexdigest()[:32] if drawn else None,
            fingerprint=lineage.trusted_authorities.authority.fingerprint,
            certificate=lineage.trusted_authorities.accepted_authorities_pem(),
            former=[ssl.DER_cert_to_PEM_cert(each.certificate) for each in lineage.former],
        )

    @Route(
        "GET",
        _CERTIFICATES_PATH,
        role=AdminApiRole.READ,
        summary="List the clients that have valid or revoked TLS certificates",
    )
    def certificates(self) -> list[models.ClientCertificateData]:
        return list_client_certificates(self._relays.state.cluster_key)

    @Route(
        "GET",
        "/cluster/key",
        role=AdminApiRole.READ,
        summary="Show the cluster key's id, and the nodes that a key rotation is waiting for",
    )
    def key_status(self) -> models.ClusterKeyData:
        key = self._relays.state.cluster_key or ClusterKey()
        return models.ClusterKeyData(
            key_id=key.key_id or None,
            former_key_id=key.former_id or None,
            waits_for=self._members_not_using_key(key.key_id) if key.former_id else [],
        )

    @Route("GET", "/cluster/key/node", role=AdminApiRole.READ, summary="Show how far this node is with a key rotation")
    async def node_key_status(self) -> models.NodeKeyData:
        lineage = self.keys.client_ca_history
        former = lineage.former[:1] if lineage and lineage.trusted_authorities.generation == 1 else ()
        return models.NodeKeyData(
            file_key_id=await self.keys.read_file_key_id(),
            authority_key_id=lineage.trusted_authorities.secret.key_id if lineage else None,
            accepts_former_certificates=any(not each.refuses_client_certificates for each in former),
        )

    async def _current_key_after_catch_up(self) -> ClusterKey | None:
        """Wait until this node has caught up with the Raft log, and return the record of the cluster's current
        encryption key.

        A lagging node would otherwise ask the leader to rotate a key that was already replaced, and the leader would
        ignore that request.
        """
        try:
            await catch_up(self._node)
        except NodeLaggingError:
            raise
        # Try once more, because replacing a hung leader can take longer than one attempt.
        except UnavailableError:
            await catch_up(self._node)
        return self._relays.state.cluster_key

    async def _add_current_key_id(self, request: models.RotateKey) -> models.RotateKey:
        """Add the id of the cluster's current encryption key to a request to rotate it. If the request is then resent,
        the leader sees that this key is gone and does not rotate again.
        """
        key = await self._current_key_after_catch_up()
        if key is None or request.key_id:
            return request
        return request.model_copy(update={"key_id": key.key_id})

    @LeaderRoute(
        "POST",
        "/cluster/key/rotate",
        role=AdminApiRole.ADMIN,
        summary="Replace the cluster key",
        audit_words="replace/replaced the cluster key",
        description="The secrets in the Raft log are re-encrypted with the new key. Nodes "
        "that are down receive the key when they return.",
        body_is_optional=True,
        error_statuses=(409, 503),
        prepare_request_method=_add_current_key_id,
    )
    async def rotate_key(self, request: models.RotateKey) -> models.RotatedKeyData:
        """Start rotating the cluster's encryption key, to the first key in `cluster-key-file` or else to a newly
        generated key.

        Does nothing if the key that the request names has already been replaced, so the request can safely be repeated.
        """
        async with self._lock:
            former, present = await self.keys.wait_for_cluster_key(), self._relays.state.cluster_key
            if request.key_id and present and present.key_id != request.key_id:
                return self._rotated_key_reply(present)
            announced = self._require_no_rotation_running()
            _require_client_certs_stay_valid(announced, request)
            key = await self.keys.prepare_next_key()
            if key.key_id == announced.key_id:
                raise ConflictError(
                    "there is no new key to rotate to: the first key in cluster-key-file is "
                    f"{key.key_id}, which is in use already",
                    hint="add a new key at the top of cluster-key-file on every node",
                )
            lacking = members_without_key(key.key_id, self._node.cluster, self._relays.state)
            if self.keys.has_operator_key_file and lacking:
                raise ConflictError(
                    f"some nodes lack the new cluster key. {', '.join(lacking)}: key {key.key_id} "
                    "is not in cluster-key-file there",
                    hint="on these nodes, add the new key at the top of cluster-key-file, "
                    "then run: kingbus config reload",
                )
            change = key.build_key_rotation_record(former, handed=not self.keys.has_operator_key_file)
            change.generation = announced.generation
            change.former_authorities.extend(announced.former_authorities)
            change.revoked.extend(announced.revoked)
            change.issued.extend(announced.issued)
            change.serial_prefix = announced.serial_prefix
            await self._propose_key_record(change)
            _log.info("changing the cluster key", key_id=key.key_id, former=former.key_id)
            return self._rotated_key_reply(change)

    def _rotated_key_reply(self, announced: ClusterKey) -> models.RotatedKeyData:
        return models.RotatedKeyData(
            key_id=announced.key_id,
            waits_for=self._members_not_using_key(announced.key_id),
            clients=clients_expiring_at_next_rotation(announced),
        )

    async def _add_current_ca_generation(self, request: models.RotateAuthority) -> models.RotateAuthority:
        """Add the certificate authority's current generation number to a request to rotate it. If the request is then
        repeated, the leader sees that this generation is gone and does not rotate a second time.
        """
        key = await self._current_key_after_catch_up()
        if key is None or request.generation:
            return request
        return request.model_copy(update={"generation": max(key.generation, 1)})

    @LeaderRoute(
        "POST",
        "/cluster/ca/rotate",
        role=AdminApiRole.ADMIN,
        summary="Issue new TLS certificates for all cluster nodes",
        audit_words="renew/renewed the certificates of all members",
        description="Rotates the cluster's certificate authority. Afterwards, nodes refuse "
        "each other's earlier certificates.",
        body_is_optional=True,
        error_statuses=(409, 503),
        prepare_request_method=_add_current_ca_generation,
    )
    async def rotate_authority(self, request: models.RotateAuthority) -> models.RotatedAuthorityData:
        """Replace the certificate authority that signs the nodes' TLS certificates with its next generation.

        Does nothing if the generation that the request names has already been replaced, so the request can safely be
        repeated.
        """
        async with self._lock:
            secret = await self.keys.wait_for_cluster_key()
            announced = copy_protobuf_message(self._require_no_rotation_running())
            present = max(announced.generation, 1)
            if request.generation and present != request.generation:
                return _rotated_authority_reply(announced)
            _require_client_certs_stay_valid(announced, request)
            announced.generation = present + 1
            former, coming = (
                ClusterCertificateAuthority.derive_from_cluster_key(secret, each) for each in (present, present + 1)
            )
            _record_former_authority(announced, former, coming)
            await self._propose_key_record(announced)
            _log.info("issuing new certificates for the members", generation=announced.generation)
            return _rotated_authority_reply(announced)

    @property
    def revoked(self) -> RevokedClientCertificates:
        """The revoked client certificates, as known to this node."""
        return RevokedClientCertificates.from_key_announcement(self._relays.state.cluster_key)

    @LeaderRoute(
        "POST",
        _CERTIFICATES_PATH,
        name="issue_certificate",
        role=AdminApiRole.ADMIN,
        summary="Issue a certificate for a client",
        audit_words="issue/issued a certificate for a client",
        description="The client keeps its private key and sends only the public key. The certificate satisfies an "
        "account's REQUIRE X509. At the admin API, it also replaces the password of the account with the same name, "
        "unless that account has such a requirement.",
    )
    async def issue(self, request: models.IssueCertificate) -> models.IssuedCertificateData:
        """Sign a TLS client certificate with the cluster's CA, and record the client's name. Raises BadRequestError for
        an unusable public key, and ConflictError if too many names have certificates.
        """
        async with self._lock:
            secret = await self.keys.wait_for_cluster_key()
            announced = copy_protobuf_message(self._require_key_record())
            issued = issue_client_certificate(
                TrustedAuthorities.from_key_announcement(secret, announced).authority, self.revoked, request
            )
            record_issued_certificate(announced, request.name, ttl=request.ttl)
            await self._propose_key_record(announced)
            _log.info("a client certificate was issued", name=request.name, until=issued.expires)
            return issued

    @LeaderRoute(
        "DELETE",
        _CERTIFICATES_PATH,
        name="revoke_certificate",
        role=AdminApiRole.ADMIN,
        summary="Revoke the certificates of a client",
        audit_words="revoke/revoked the certificates of a client",
        description="Revokes all certificates that the cluster has issued to this client "
        "name so far, and closes the connections that use them.",
    )
    async def revoke(self, request: models.RevokeCertificate) -> list[models.ClientCertificateData]:
        """Revoke all TLS client certificates that were issued to `request.name` so far.

        Raises NotFoundError if no certificate is known for that name, unless `force` is set. That option exists because
        another cluster with the same key may have issued certificates.
        """
        async with self._lock:
            # Wait for the cluster key, because a new cluster has none until after its first election.
            await self.keys.wait_for_cluster_key()
            announced = copy_protobuf_message(self._require_key_record())
            known = {each.name for each in announced.issued} | {each.name for each in announced.revoked}
            if request.name not in known and not request.force:
                raise NotFoundError(
                    f"no valid certificate was issued to {request.name}",
                    hint="`kingbus ca issued` lists the names; to revoke certificates that are not "
                    f"listed: kingbus ca revoke {format_shell_arguments(request.name, force=True)}",
                )
            others = [each for each in announced.revoked if each.name != request.name]
            revoked = RevokedCertificates(
                name=request.name, time=int(time.time()), serial_prefix=secrets.randbits(63) + 1
            )
            if len(others) >= REVOKED_MAX:
                others.remove(_find_obsolete_revocation(others))
            issued = [each for each in announced.issued if each.name != request.name]
            del announced.revoked[:], announced.issued[:]
            announced.issued.extend(issued)
            announced.revoked.extend([*others, revoked])
            await self._propose_key_record(announced)
            _log.info("client certificates were revoked", name=request.name)
            return list_client_certificates(announced)

    async def revoke_if_issued(self, names: Collection[str]) -> None:
        """Revoke the certificates of those names that have any."""
        announced = self._relays.state.cluster_key
        for name in [each.name for each in announced.issued if each.name in names] if announced else ():
            await self.revoke(models.RevokeCertificate(name=name, force=True))

    async def step(self) -> None:
        """On the Raft leader, continue a rotation of the cluster's encryption key: re-encrypt the stored secrets, and
        retire the former key once all nodes use the new one. Do nothing if no rotation is in progress.
        """
        announced, secret = self._relays.state.cluster_key, self.keys.secret
        if announced is None or secret is None or secret.key_id != announced.key_id:
            return
        if not announced.former_id or not self._node.leadership.is_ready:
            return
        for reseal in self.resealers:
            await reseal()
        certificate = self._relays.state.server_certificate
        if certificate is not None and certificate.key.key_id != secret.key_id:
            # Wait with completing the key rotation until `ListenerCertificate` has re-encrypted the private key of the
            # TLS certificate that is presented to replicas.
            return
        if self._members_not_using_key(announced.key_id):
            return
        # Revoke the unused join tokens before completing the key rotation. They make a joining node trust the former
        # certificate authority, so anyone with the former key could pose as this cluster.
        await self._revoke_unused_join_tokens()
        async with self._lock:
            # Reread the cluster key's record under the lock. It also lists the revoked client certificates, and another
            # request may have added one meanwhile.
            settled = copy_protobuf_message(self._require_key_record())
            for of_former in ("former_id", "handed", "generation"):
                settled.ClearField(of_former)
            former = secret.with_current_key(announced.former_id)
            # If the operator has already removed the former key from cluster-key-file, its certificate authority can no
            # longer be derived. Drop the records of former authorities and of the client certificates that they issued.
            if former is None:
                settled.ClearField("former_authorities")
                settled.ClearField("issued")
            else:
                before = ClusterCertificateAuthority.derive_from_cluster_key(former, max(announced.generation, 1))
                _record_former_authority(settled, before, ClusterCertificateAuthority.derive_from_cluster_key(secret))
                # Anyone with the former cluster key could forge client certificates, which the admin API accepts
                # instead of passwords. So stop accepting the former authority's client certificates, unless some client
                # still has no newer certificate.
                settled.former_authorities[0].ends_clients = not clients_expiring_at_next_rotation(settled)
            await self._propose_key_record(settled)
        _log.info("every member has the new cluster key", key_id=announced.key_id)

    async def _revoke_unused_join_tokens(self) -> None:
        state = self._relays.state
        for token in [each for each in state.join_tokens.values() if not each.used_by]:
            await propose(self._node, state, Command(join_token=JoinToken(id=token.id, revoked=True)))
            _log.info("join token revoked, because the cluster key has changed", id=token.id)

    def problems(self) -> Iterator[Problem]:
        """During a rotation of the cluster's encryption key, yield a problem that names the nodes which have not
        switched to the new key yet.
        """
        announced = self._relays.state.cluster_key
        if announced is None or not announced.former_id:
            return
        if lacking := self._members_not_using_key(announced.key_id):
            yield Problem(
                code=ProblemCode.MEMBER_WARNS,
                text=f"the key rotation is waiting for {', '.join(lacking)}: no new cluster key yet on these nodes, so "
                "certificates derived from the former key stay valid",
                action=f"bring {', '.join(lacking)} back",
                advice="restart these nodes so that they get the new key, or remove the nodes that are gone for good: "
                + ", ".join(f"`kingbus member remove {format_shell_arguments(each)}`" for each in lacking),
            )

    def _require_key_record(self) -> ClusterKey:
        announced = self._relays.state.cluster_key
        if announced is None:
            raise UnavailableError("the cluster has no key yet")
        return announced

    def _require_no_rotation_running(self) -> ClusterKey:
        """Return the Raft log's record of the cluster key. Raises ConflictError while a key rotation is in progress."""
        announced = self._require_key_record()
        if announced.former_id:
            lacking = ", ".join(self._members_not_using_key(announced.key_id)) or "the leader"
            raise ConflictError(
                "cannot start another rotation: the last change of the cluster key is not "
                f"complete, and waits for {lacking}",
                hint="start the nodes that lack the new key, or remove them from the cluster",
            )
        return announced

    def _members_not_using_key(self, key_id: str) -> list[str]:
        """Return the names of the nodes that have not yet switched to the cluster key `key_id`.

        Each node publishes its key ids with the active key first. Merely having the key in `cluster-key-file` does not
        count, because a node that was down during the rotation still uses certificates derived from the former key.
        """
        known = self._relays.state.members
        return sorted(
            member.name
            for member in self._node.cluster
            if member.id not in known or known[member.id].key_ids[:1] != [key_id]
        )

    async def _propose_key_record(self, announced: ClusterKey) -> None:
        await propose(self._node, self._relays.state, Command(cluster_key=announced))


def members_without_key(key_id: str, cluster: Cluster, state: RelayState) -> list[str]:
    """Return the names of the nodes that have not reported having the encryption key `key_id`."""
    known = state.members
    return sorted(member.name for member in cluster if member.id not in known or key_id not in known[member.id].key_ids)


def _record_former_authority(
    announced: ClusterKey, former: ClusterCertificateAuthority, present: ClusterCertificateAuthority
) -> None:
    """When the certificate authority is rotated, save the former authority's certificate with a signed proof that
    `present` succeeds it. Clients that trust only the former authority use the proof to accept the new one.
    """
    noted = former.cross_sign_successor_ca(present)
    known = [
        FormerAuthority(certificate=noted.certificate, successor=noted.successor_certificate),
        *announced.former_authorities,
    ]
    announced.ClearField("former_authorities")
    announced.former_authorities.extend(known[:FORMER_CA_CERTIFICATES_MAX])
    record_ca_rotation(announced)


def _rotated_authority_reply(announced: ClusterKey) -> models.RotatedAuthorityData:
    return models.RotatedAuthorityData(
        generation=max(announced.generation, 1), clients=clients_expiring_at_next_rotation(announced)
    )


def _require_client_certs_stay_valid(announced: ClusterKey, request: models.RotateKey | models.RotateAuthority) -> None:
    """Raise ConflictError if rotating the cluster key or the certificate authority would invalidate TLS client
    certificates that are still valid, unless the request has `force`.
    """
    ended = clients_expiring_at_next_rotation(announced)
    if ended and not request.force:
        raise ConflictError(
            "the rotation was refused, because it would end the certificates of clients: "
            f"{_format_truncated_name_list(ended)}",
            hint="use --force to invalidate these client certificates, or first issue new ones: kingbus ca issue NAME",
        )


def _format_truncated_name_list(names: Sequence[str]) -> str:
    more = len(names) - CLIENT_NAMES_IN_ERROR_MAX
    return ", ".join(names[:CLIENT_NAMES_IN_ERROR_MAX]) + format_and_n_more_suffix(more)


def _find_obsolete_revocation(revoked: Iterable[RevokedCertificates]) -> RevokedCertificates:
    """When the list of revoked client names is full, return an entry that can be dropped because CA rotations have
    invalidated its certificates anyway. Raises ConflictError if there is none.

    Entries are not dropped earlier, because an operator's CA file may still trust the authority that issued the
    certificates.
    """
    found = next((each for each in revoked if each.changes >= CA_ROTATIONS_UNTIL_CERT_INVALID), None)
    if found is None:
        raise ConflictError(
            f"cannot revoke another client: the certificates of {REVOKED_MAX} names are revoked "
            "already, which is the limit",
            hint="to make room, run `kingbus ca rotate` twice. This invalidates all earlier client certificates, "
            "unless a configured CA file still trusts the former authority",
        )
    return found


async def wait_for_current_and_former_cas(keys: ClusterKeyDistributor) -> AuthorityLineage:
    """Return the cluster's current and former certificate authorities, after waiting for the cluster key from which
    they are derived. Raises UnavailableError if this node does not get the key in time.
    """
    await keys.wait_for_cluster_key()
    lineage = keys.client_ca_history
    assert lineage is not None, "it follows from the key"
    return lineage


def issue_client_certificate(
    authority: ClusterCertificateAuthority, revoked: RevokedClientCertificates, request: models.IssueCertificate
) -> models.IssuedCertificateData:
    """Sign a TLS client certificate for the public key in the request. Earlier revocations of the same name do not
    affect the new certificate. Raises BadRequestError for an unusable public key.
    """
    key = _parse_client_public_key(request.public_key)
    now = datetime.now(UTC)
    until = now + timedelta(seconds=request.ttl)
    issued = max(now, datetime.fromtimestamp(revoked.earliest_valid_issue_time(request.name), UTC))
    prefix = revoked.get_valid_serial_prefix(request.name)
    certificate = authority.issue_client_certificate(request.name, key, now=issued, until=until, serial_prefix=prefix)
    return models.IssuedCertificateData(
        name=request.name, certificate=certificate, expires=schema.time_text(until.timestamp()) or ""
    )


def _parse_client_public_key(pem: str) -> ClientPublicKey:
    try:
        key = load_pem_public_key(pem.encode())
    except ValueError:
        key = None
    if not isinstance(key, (ec.EllipticCurvePublicKey, ed25519.Ed25519PublicKey, rsa.RSAPublicKey)):
        raise BadRequestError("public_key must be a public key in PEM form: RSA, EC or Ed25519")
    return key


def record_issued_certificate(announced: ClusterKey, name: str, *, ttl: int) -> None:
    """Add the client `name` and its certificate's expiry time to the list of issued TLS certificates in `announced`.
    Raises ConflictError if too many other names have valid certificates.
    """
    now = int(time.time())
    others = [each for each in announced.issued if each.name != name]
    if len(others) >= CERTIFIED_CLIENT_NAMES_MAX:
        # Expired records go only to make room, because this node's clock may be ahead.
        others = [each for each in others if each.expires > now]
    if len(others) >= CERTIFIED_CLIENT_NAMES_MAX:
        raise ConflictError(
            f"{CERTIFIED_CLIENT_NAMES_MAX} other names have valid certificates, which is the limit",
            hint="revoke unneeded client certificates, or issue them with a shorter --ttl; "
            "to list them: kingbus ca issued",
        )
    # Only one expiry time is stored per client name. Keep the latest, because an earlier certificate for this name from
    # the current CA may outlive the new certificate.
    earlier = [each.expires for each in announced.issued if each.name == name and not each.changes]
    expires = max([now + ttl, *earlier])
    del announced.issued[:]
    announced.issued.extend([*others, IssuedCertificates(name=name, expires=expires)])


def record_ca_rotation(announced: ClusterKey) -> None:
    """Count one more rotation of the cluster's certificate authority for each issued and each revoked client
    certificate. Drop the records of issued certificates that are now `CA_ROTATIONS_UNTIL_CERT_INVALID` rotations old,
    and therefore invalid.
    """
    for revoked in announced.revoked:
        revoked.changes += 1
    for issued in announced.issued:
        issued.changes += 1
    left = [each for each in announced.issued if each.changes < CA_ROTATIONS_UNTIL_CERT_INVALID]
    del announced.issued[:]
    announced.issued.extend(left)


def clients_expiring_at_next_rotation(announced: ClusterKey) -> list[str]:
    """Return the names of the clients whose TLS certificates are valid now, but would become invalid if the cluster's
    certificate authority were rotated once more.
    """
    changes, now = CA_ROTATIONS_UNTIL_CERT_INVALID - 1 - bool(announced.former_id), time.time()
    issued = (each for each in announced.issued if each.expires > now)
    return sorted(each.name for each in issued if each.changes == changes)


def list_client_certificates(announced: ClusterKey | None) -> list[models.ClientCertificateData]:
    """List the names that have valid or revoked client certificates."""
    if announced is None:
        return []
    now = time.time()
    expires = {each.name: each.expires for each in announced.issued if each.expires > now}
    revoked = {each.name: each.time for each in announced.revoked}
    outdated = clients_expiring_at_next_rotation(announced)
    return [
        models.ClientCertificateData(
            name=name,
            expires=schema.time_text(expires.get(name)),
            outdated=name in outdated,
            revoked=schema.time_text(revoked.get(name)),
        )
        for name in sorted({*expires, *revoked})
    ]
