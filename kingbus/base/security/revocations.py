"""Decides whether a TLS client certificate is revoked.

Certificates from the cluster's built-in CA are revoked by common name, in the Raft log. Each revocation chooses a
random prefix, and from then on only that name's certificates whose serial number begins with the prefix are valid. This
avoids comparing clocks. Certificates from other CAs are checked against ordinary revocation lists (CRLs).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Self

from kingbus.base.pb.command_pb2 import ClusterKey
from kingbus.base.security.authority import CA_COMMON_NAME_PREFIX, CERTIFICATE_SERIAL_RANDOM_BITS, CLOCK_SKEW_MAX
from kingbus.base.security.certificate_files import RevocationList
from kingbus.base.security.requirement import ConnectionTlsProperties, format_x509_name

REVOCATION_CLOCK_SKEW_SECONDS: Final = 3600
"""When a client name is revoked by time, its certificates that were issued up to this many seconds after the revocation
count as revoked too. The node that issued a certificate may have had a faster clock than the node that revoked it.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokedClientCertificates:
    """The client certificates that are revoked, by the cluster's own certificate authority or by others.

    `valid_serial_prefixes_by_name` maps a revoked common name to the serial number prefix of its newer, valid
    certificates. `times` maps the name to the Unix time of the revocation, and is used only for names without a prefix,
    which were revoked while a node ran kingbus 0.2.0. `revocation_lists` holds the CRLs of other authorities.
    """

    times: Mapping[str, int] = field(default_factory=dict)
    valid_serial_prefixes_by_name: Mapping[str, int] = field(default_factory=dict)
    revocation_lists: tuple[RevocationList, ...] = ()
    common_serial_prefix: int = 0
    """The prefix for all other names, in a cluster that was restored from an archive."""

    @classmethod
    def from_key_announcement(cls, announced: ClusterKey | None) -> Self:
        """Build the list of revoked client certificates from `announced`, the Raft log's record of the cluster key, in
        which revocations are stored too.
        """
        revoked = announced.revoked if announced else ()
        return cls(
            times={each.name: each.time for each in revoked},
            valid_serial_prefixes_by_name={each.name: each.serial_prefix for each in revoked if each.serial_prefix},
            common_serial_prefix=announced.serial_prefix if announced else 0,
        )

    def get_valid_serial_prefix(self, name: str) -> int:
        """Return how the serial numbers of this name's valid certificates begin, or 0 if that is open."""
        return self.valid_serial_prefixes_by_name.get(name, self.common_serial_prefix)

    def earliest_valid_issue_time(self, name: str) -> int:
        """Return the Unix time before which client certificates for the common name `name` must not have been issued,
        because they were revoked. Return 0 if the name was not revoked by time.
        """
        if name not in self.times or name in self.valid_serial_prefixes_by_name:
            return 0
        return self.times[name] + REVOCATION_CLOCK_SKEW_SECONDS + 1

    def with_revocation_lists(self, lists: Iterable[RevocationList]) -> Self:
        """Return a copy that also checks client certificates against the certificate revocation lists (CRLs) `lists`,
        which come from external CAs.
        """
        return replace(self, revocation_lists=tuple(lists))

    def is_certificate_revoked(self, client: ConnectionTlsProperties) -> bool:
        """Return whether a client's certificate is revoked."""
        if not client.has_verified_certificate:
            return False
        if client.issuer.startswith(f"/CN={CA_COMMON_NAME_PREFIX} ") and self._was_issued_before_revocation(client):
            return True
        return any(
            client.certificate_serial_number in each.revoked_serial_numbers
            and format_x509_name(each.issuer) == client.issuer
            for each in self.revocation_lists
        )

    def _was_issued_before_revocation(self, client: ConnectionTlsProperties) -> bool:
        if prefix := self.get_valid_serial_prefix(client.name):
            return client.certificate_serial_number >> CERTIFICATE_SERIAL_RANDOM_BITS != prefix
        return client.certificate_valid_from + CLOCK_SKEW_MAX.total_seconds() < self.earliest_valid_issue_time(
            client.name
        )
