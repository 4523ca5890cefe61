"""Issues TLS client certificates, for admin API users and for replicas whose account has a REQUIRE clause.

The cluster's certificate authority signs each client's public key; the private key stays with the client. The clients'
names are recorded in the Raft log (`ClusterKey`), which is needed for revoking certificates and rotating the authority.
"""

import time
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError, ConflictError
from kingbus.admin.keys import models
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.pb.command_pb2 import ClusterKey, IssuedCertificates
from kingbus.base.security.authority import AuthorityLineage, ClientPublicKey, ClusterCertificateAuthority
from kingbus.base.security.revocations import RevokedClientCertificates

CERTIFIED_CLIENT_NAMES_MAX: Final = 1000
"""The maximum number of client names with valid TLS certificates. Each name adds up to 75 bytes to every
Raft snapshot.
"""
CA_ROTATIONS_UNTIL_CERT_INVALID: Final = 2
"""A client certificate is no longer valid after this many rotations of the cluster's certificate authority, unless an
operator's CA file still names the old authority.
"""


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
