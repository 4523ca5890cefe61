"""Defines `Member`, one node of the Raft cluster with its id, name and URLs, and computes member and cluster ids.

As in etcd, a member's id is the first eight bytes of a SHA-1 hash of its name and URLs, so all founding members compute
the same ids independently. This module must not depend on the network or on the consensus algorithm.
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Self
from urllib.parse import SplitResult, urlsplit

from kingbus.base.inputs.addresses import is_wildcard
from kingbus.base.inputs.values import quote_unless_password
from kingbus.base.membership.errors import MemberNameError, PeerUrlError
from kingbus.base.pb import command_pb2

# No member may get one of these ids. The Raft library uses 0 to mean "no member", and the two highest ids to address
# messages to its local storage tasks.
_RESERVED_MEMBER_IDS = frozenset((0, 2**64 - 1, 2**64 - 2))
# Member names are limited to this length so that they fit into table columns and Prometheus labels.
MEMBER_NAME_LENGTH_MAX = 64
# A standalone node has no port for other cluster members, so it gets a placeholder peer URL in this domain. Names under
# `.invalid` never resolve (RFC 6761).
STANDALONE_DOMAIN = "standalone.invalid"
_MEMBER_NAME_PATTERN = re.compile(r"[^\s=,/\x00-\x1f\x7f]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerAddress:
    """The parsed URL of a cluster member. `scheme` is http or https, and an IPv6 `host` is stored without brackets."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"

    @classmethod
    def parse(cls, url: str) -> Self:
        """Parse a cluster member's URL, such as `http://10.0.0.1:9590`.

        Raises PeerUrlError if the scheme is not http or https, the host is a wildcard, the port is missing, or the URL
        has a user name, path or query.
        """
        try:
            parts = urlsplit(url.strip())
            host, port = parts.hostname or "", parts.port
        except ValueError:
            raise PeerUrlError(
                f"{quote_unless_password(url)} is not a URL with a host and a port up to 65535"
            ) from None
        _validate_peer_url_parts(url, parts)
        if not host:
            raise PeerUrlError(f"{quote_unless_password(url)} names no host")
        if not port:
            raise PeerUrlError(f"{quote_unless_password(url)} names no port")
        if is_wildcard(host):
            raise PeerUrlError(
                f"{quote_unless_password(url)} is a wildcard address: others cannot reach it",
                hint="Use the address at which the other members reach this node.",
            )
        return cls(scheme=parts.scheme, host=host, port=port)


def _validate_peer_url_parts(url: str, parts: SplitResult) -> None:
    if parts.scheme not in {"http", "https"}:
        raise PeerUrlError(f"{quote_unless_password(url)} does not begin with http:// or https://")
    if parts.path not in {"", "/"} or parts.query or parts.fragment or parts.username is not None:
        raise PeerUrlError(f"{quote_unless_password(url)} has more than a host and a port")


def normalize_url(url: str) -> str:
    """Return a cluster member's URL in the canonical form `scheme://host:port`, so that URLs can be compared. Raises
    PeerUrlError if the URL is invalid.
    """
    return str(PeerAddress.parse(url))


def normalize_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Return `urls` in the canonical form `scheme://host:port`, sorted and without duplicates."""
    return tuple(sorted({normalize_url(url) for url in urls}))


def check_member_name(name: str) -> str:
    """Return `name` if it is a valid member name, or raise MemberNameError."""
    if not _MEMBER_NAME_PATTERN.fullmatch(name) or len(name) > MEMBER_NAME_LENGTH_MAX:
        raise MemberNameError(
            f"{quote_unless_password(name)} cannot name a member",
            hint=f"Use 1 to {MEMBER_NAME_LENGTH_MAX} characters without spaces, '=', ',' and '/'.",
        )
    return name


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One node of the Raft cluster, with its id, name and normalized URLs.

    `promote` marks a learner (a non-voting member) that becomes a voter once it has caught up. While one voter replaces
    another through Raft joint consensus, the new voter has `entering` set and the old voter has `leaving` set.
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    admin_urls: tuple[str, ...] = ()
    learner: bool = False
    promote: bool = False
    entering: bool = False
    leaving: bool = False

    @classmethod
    def from_context(cls, context: command_pb2.MemberContext) -> Self:
        """Build a `Member` from its `MemberContext` protobuf message."""
        return cls(
            id=context.member_id,
            name=context.name,
            peer_urls=tuple(context.peer_urls),
            admin_urls=tuple(context.admin_urls),
            learner=context.learner,
            promote=context.promote,
            entering=context.entering,
            leaving=context.leaving,
        )

    def to_context(self) -> command_pb2.MemberContext:
        """Convert this member to a `MemberContext` protobuf message, as used in Raft membership changes and in the
        stored member list.
        """
        return command_pb2.MemberContext(
            member_id=self.id,
            name=self.name,
            peer_urls=self.peer_urls,
            admin_urls=self.admin_urls,
            learner=self.learner,
            promote=self.promote,
            entering=self.entering,
            leaving=self.leaving,
        )

    @property
    def has_peer_port(self) -> bool:
        """Whether this member listens for connections from other cluster members. False for a standalone node, whose
        peer URL is only a placeholder.
        """
        hosts = (PeerAddress.parse(url).host for url in self.peer_urls)
        return not any(f".{host}".endswith(f".{STANDALONE_DOMAIN}") for host in hosts)

    def promoted(self) -> Self:
        """Return a copy of this member as a voter."""
        return replace(self, learner=False, promote=False)


def derive_member_id(name: str, peer_urls: Sequence[str], *, index: int = 0) -> int:
    """Compute a cluster member's 64-bit id as a hash of its name and peer URLs.

    `index` is the Raft log index of the change that adds the member, or 0 for a founding member. It is hashed too, so
    that a re-added member gets a new id.
    """
    assert index >= 0
    parts = [name, *normalize_urls(peer_urls)]
    if index:
        parts.append(str(index))
    return _hash_to_id("\0".join(parts).encode())


def derive_cluster_id(member_ids: Iterable[int]) -> int:
    """Derive a cluster's id from the ids of its initial members, given in any order."""
    return _hash_to_id(b"".join(number.to_bytes(8, "big") for number in sorted(member_ids)))


def _hash_to_id(data: bytes) -> int:
    while True:
        digest = hashlib.sha1(data, usedforsecurity=False).digest()
        found = int.from_bytes(digest[:8], "big")
        if found not in _RESERVED_MEMBER_IDS:
            return found
        data = digest
