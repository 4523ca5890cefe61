"""The bodies and replies of the operations on the cluster key and on certificates."""

from typing import Annotated

from pydantic import BaseModel, Field, StrictInt

from kingbus.admin.api.schema import DURATION_VALIDATOR, INTEGER_VALIDATOR, Body, Data

CERTIFICATE_SECONDS = 365 * 86400
CERTIFICATE_SECONDS_MAX = 3650 * 86400


class RotateKey(Body):
    """A request to replace the cluster key, which encrypts stored passwords.

    `key_id` names the key to replace; if the cluster no longer uses that key, nothing changes. With `force`, the key is
    replaced even if this invalidates TLS client certificates.
    """

    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    force: bool = False


class RotateAuthority(Body):
    """A request to replace the cluster's certificate authority.

    `generation` names the authority to replace; if that generation is no longer in use, nothing changes. With `force`,
    the authority is replaced even if this invalidates client certificates.
    """

    generation: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), INTEGER_VALIDATOR] = 0
    force: bool = False


CertificateName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_.@-]{1,64}$")]


class IssueCertificate(Body):
    """A request to issue a certificate for a client's public key, valid for `ttl` seconds."""

    name: CertificateName
    public_key: Annotated[str, Field(max_length=4096)]
    ttl: Annotated[StrictInt, Field(ge=60, le=CERTIFICATE_SECONDS_MAX), DURATION_VALIDATOR] = CERTIFICATE_SECONDS


class RevokeCertificate(Body):
    """A request to revoke the client certificates with this common name.

    With `force`, the name is revoked even if no certificate is known to have been issued to it.
    """

    name: CertificateName
    force: bool = False


class AuthorityData(Data):
    """The cluster's own certificate authority (CA). `fingerprint` is the SHA-256 of the CA's public key, and
    `certificate` is in PEM format.

    `former` holds the certificates of earlier CAs, newest first. `identity` is a random value that stays the same when
    the CA's key changes; it is null until the cluster has generated it.
    """

    fingerprint: str
    certificate: str
    former: list[str]
    identity: str | None = None


class ClusterKeyData(BaseModel):
    """The id of the cluster key, which encrypts stored passwords. During a key rotation, `former_key_id` is still
    valid, and `waits_for` names the nodes that do not have the new key yet.
    """

    key_id: str | None
    former_key_id: str | None
    waits_for: list[str]


class NodeKeyData(BaseModel):
    """How far one node is with a change of the cluster key."""

    file_key_id: str | None
    """The first key that its `cluster-key-file` has now. None without a usable file."""
    authority_key_id: str | None
    """The key from which its certificates are derived."""
    accepts_former_certificates: bool
    """Whether clients can still use certificates that the former key's authority has signed."""


class RotatedKeyData(BaseModel):
    """The result of rotating the cluster's encryption key: the new key's id, and in `waits_for` the nodes that do not
    have the key yet.

    `clients` names the clients whose TLS certificates one more rotation would invalidate.
    """

    key_id: str
    waits_for: list[str]
    clients: list[str]


class RotatedAuthorityData(BaseModel):
    """The result of rotating the cluster's certificate authority. `generation` is the sequence number of the authority
    that now issues the nodes' certificates.

    `clients` names the clients whose TLS certificates one more rotation would invalidate.
    """

    generation: int
    clients: list[str]


class IssuedCertificateData(BaseModel):
    """A TLS client certificate (PEM) that the cluster's certificate authority has just issued, with its common name and
    expiry time.
    """

    name: str
    certificate: str
    expires: str


class ClientCertificateData(BaseModel):
    """The status of the TLS client certificates that the cluster has issued for one common name.

    `expires` is null if no certificate is valid. `outdated` is true if the next rotation of the cluster's certificate
    authority will invalidate the certificates. Certificates issued before the time `revoked` are refused.
    """

    name: str
    expires: str | None
    outdated: bool
    revoked: str | None
