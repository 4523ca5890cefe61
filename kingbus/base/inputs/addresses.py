"""Parses and formats network addresses: `HOST:PORT` for listening sockets and MySQL servers, and `http://HOST:PORT` or
`https://HOST:PORT` for cluster members.

Nothing here resolves names or connects. IPv6 addresses are written in brackets, as in RFC 3986.
"""

import ipaddress
import re
import unicodedata
from dataclasses import dataclass
from typing import Final, Self
from urllib.parse import urlsplit

from kingbus.base.inputs.values import UNEXPANDED_VARIABLE_MESSAGE, has_unexpanded_variable

INVALID_HOST_MESSAGE: Final = "no host can have this name"
"""The error message for a host name such as `a..b` that cannot be encoded for a DNS lookup. For such a name, `socket`
raises UnicodeError instead of OSError.
"""

SOURCE_PORT: Final = 3306
DEFAULT_LISTENER_PORT: Final = 3390
DEFAULT_METRICS_PORT: Final = 2728

_HOST_NAME_BYTES_MAX: Final = 253  # RFC 1035 limits a host name to this length.

# This matches 0.0.0.0 in every form that inet_aton reads: one to four numbers, in decimal, octal or hexadecimal.
_ZERO_IPV4_PATTERN = re.compile(r"(0x0*|0+)(\.(0x0*|0+)){0,3}", re.IGNORECASE)


def is_valid_host(host: str) -> bool:
    """Return whether `host` is a syntactically valid host name or address, which can be passed to a DNS lookup.

    `Address.parse` does not make this check, because it must still read invalid names that are already stored in the
    Raft log.
    """
    try:
        encoded = host.encode("idna")
    except UnicodeError:
        return False
    return host.isprintable() and len(encoded.removesuffix(b".")) <= _HOST_NAME_BYTES_MAX


def validate_host_name(host: str) -> None:
    """Raise ValueError if a host name that a user has entered is malformed, or contains an unexpanded variable such as
    `$HOST`.
    """
    if has_unexpanded_variable(host) or re.search(r"\$|^%.*%$", host):
        raise ValueError(UNEXPANDED_VARIABLE_MESSAGE)
    if not is_valid_host(host) or re.search(r"""[<>"',;=?#\\]""", host):
        raise ValueError(INVALID_HOST_MESSAGE)


def is_wildcard(host: str) -> bool:
    """Return whether `host` is a wildcard address such as `*`, `0.0.0.0` or `::`, in any spelling.
    An IPv6 address must be given without brackets.

    A client that connects to such an address only reaches its own machine.
    """
    # Convert Unicode full-width digits to ASCII as name resolvers do, so that 0.0.0.0 is also recognized in that
    # spelling.
    host = unicodedata.normalize("NFKC", host)
    if host == "*" or _ZERO_IPV4_PATTERN.fullmatch(host.rstrip(".")):
        return True
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_unspecified


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """A host and a TCP port."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `HOST:PORT` or `[IPV6]:PORT`. Raises ValueError with the reason."""
        host, colon, port = str(text).strip().rpartition(":")
        bracketed = host.startswith("[") and host.endswith("]")
        if bracketed:
            host = host[1:-1]
        if not colon or not host or (":" in host and not bracketed):
            raise ValueError("must be HOST:PORT")
        if not port.isascii() or not port.isdigit() or len(port) > 99 or int(port) > 65535:
            raise ValueError("the port must be a number from 0 to 65535")
        if re.search(r"[\s/@]", host):
            raise ValueError("must be HOST:PORT")
        return cls(host=host, port=int(port))

    @classmethod
    def parse_user_input(cls, text: str, *, port: int, listens: bool = False) -> Self:
        """Parse a `HOST:PORT` address that a user has typed, using `port` if only a host is given.
        Raises ValueError if the text is invalid.

        If `listens` is true, `:PORT` is also accepted, and means all local interfaces.
        """
        text = text.strip()
        if has_unexpanded_variable(text):
            raise ValueError(UNEXPANDED_VARIABLE_MESSAGE)
        if "@" in text or "://" in text:
            raise ValueError("must be HOST:PORT, without a scheme, a user or a password")
        if text.isdigit():
            raise ValueError("must be HOST:PORT, not a port alone")
        if listens and re.fullmatch(r":[^:]+", text):
            text = f"0.0.0.0{text}"  # noqa: S104 - as in Go, whose files have this form
        elif ":" not in text or text.endswith("]"):
            text = f"{text}:{port}"
        elif text.count(":") > 1 and not text.startswith("["):
            raise ValueError("must be HOST:PORT, with an IPv6 address in brackets, such as [::1]:3306")
        return cls.parse(text)

    @property
    def is_wildcard(self) -> bool:
        """Whether the host is a wildcard that stands for all local interfaces: `*`, `0.0.0.0` or `::`, in
        any spelling.
        """
        return is_wildcard(self.host)

    @property
    def is_loopback(self) -> bool:
        """True for 127.0.0.0/8, ::1 and `localhost`."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberUrl:
    """The URL of a cluster member's peer port or admin API, in the form `http://HOST:PORT` or `https://HOST:PORT`."""

    address: Address
    scheme: str = "http"

    @classmethod
    def parse(cls, text: str, *, wildcard: bool = False, secure: bool = False) -> Self:
        """Parse `http://HOST:PORT`, and raise ValueError if the text is invalid.

        A wildcard host such as 0.0.0.0 is accepted only if `wildcard` is true, and `https://` only if `secure` is true.
        """
        if has_unexpanded_variable(str(text)):
            raise ValueError(UNEXPANDED_VARIABLE_MESSAGE)
        try:
            parts = urlsplit(str(text).strip())
        except ValueError:
            raise ValueError("must be http://HOST:PORT") from None
        if parts.scheme == "https" and not secure:
            raise ValueError("write http:// in the peer URL, not https://: members talk over TLS by themselves")
        if parts.scheme not in {"http", "https"}:
            raise ValueError("must be http://HOST:PORT")
        if parts.path not in {"", "/"} or parts.query or parts.fragment or parts.username:
            raise ValueError(f"must be only {parts.scheme}://HOST:PORT")
        address = Address.parse(parts.netloc)
        if address.is_wildcard and not wildcard:
            raise ValueError("must be an address that others can reach, not a wildcard such as 0.0.0.0")
        if address.port == 0:
            raise ValueError("needs a port")
        return cls(address=address, scheme=parts.scheme)

    @property
    def is_https(self) -> bool:
        """Whether the URL is https."""
        return self.scheme == "https"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"
