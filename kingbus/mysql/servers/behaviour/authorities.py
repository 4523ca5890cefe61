"""Names the certificate authorities that a client may trust in order to accept a server. No I/O."""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from cryptography import x509


class Authority(NamedTuple):
    name: str
    key_id: str
    """Empty if the certificate does not name its authority's key."""

    def is_same(self, other: Authority) -> bool:
        return self.name == other.name and (self.key_id == other.key_id or not (self.key_id and other.key_id))


def list_authorities(chain: Sequence[bytes]) -> tuple[Authority, ...] | None:
    """List the issuers of a server's certificates, which are in PEM. Return None if they are unknown.

    A certificate that a server or its package has made has none, because each machine has its own.
    """
    try:
        certificates = [x509.load_pem_x509_certificate(each) for each in chain]
        found = tuple(dict.fromkeys(map(_name_issuer, certificates)))
        if not found:
            return None
        is_own = certificates[0].issuer == certificates[0].subject or "_Auto_Generated_CA_" in found[0].name
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension:
        return None
    return () if is_own else found


def _name_issuer(certificate: x509.Certificate) -> Authority:
    key_id = None
    with suppress(x509.ExtensionNotFound):
        key_id = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    return Authority(certificate.issuer.rfc4514_string(), (key_id or b"").hex())
