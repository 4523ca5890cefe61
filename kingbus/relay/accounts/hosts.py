r"""The host part of 'user'@'host': from which addresses an account may be used.

As in MySQL it is an address, a network, a pattern with % and _, or localhost. The most specific match is used. Host
names are refused, because a relay does not look them up.
"""

import ipaddress
import re
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from kingbus.relay.state.accounts import ANY_HOST

ACCOUNT_HOST_CHARS_MAX: Final = 255
"""The maximum length of the host in a 'user'@'host' account name, as in MySQL."""

_LOOPBACK_HOST_NAME: Final = "localhost"
_HOST_PATTERN_TOKEN: Final = re.compile(r"\\(?P<kept>.)|(?P<wild>[%_])|(?P<plain>.)", re.DOTALL)
_IP_ADDRESS_CHARACTERS: Final = frozenset("0123456789abcdef:.")

_IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network


class InvalidAccountHostError(ValueError):
    """The host in a 'user'@'host' account name is invalid, or can match no client. The message says why, and what to
    write instead.
    """


@dataclass(frozen=True, slots=True)
class AccountHostPattern:
    """The parsed host part of an account. Sorting by `specificity_rank` puts the most specific host first."""

    text: str
    specificity_rank: tuple[int, int, str] = field(compare=False)
    _ip_network: _IpNetwork | None = field(default=None, compare=False)
    _wildcard_regex: re.Pattern[str] | None = field(default=None, compare=False)

    def matches_ip_address(self, address: str) -> bool:
        """Return whether a client's numeric IP address matches this host part."""
        if self.text == ANY_HOST:
            return True
        try:
            found = ipaddress.ip_address(address)
        except ValueError:
            return False
        if self._wildcard_regex is not None:
            return self._wildcard_regex.fullmatch(str(found)) is not None
        if self._ip_network is not None:
            return found in self._ip_network
        return found.is_loopback


@lru_cache(maxsize=4096)
def parse_account_host(text: str) -> AccountHostPattern:
    """Parse the host part of a 'user'@'host' account name. Raises InvalidAccountHostError if the text can match no IP
    address.
    """
    text = text.lower() or ANY_HOST
    if text == ANY_HOST:
        return AccountHostPattern(text, (5, 0, text))
    if text == _LOOPBACK_HOST_NAME:
        return AccountHostPattern(text, (3, 0, text))
    if "/" in text:
        return _parse_network_host(text)
    if "%" in text or "_" in text:
        return _parse_wildcard_host(text)
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise InvalidAccountHostError(f"'{text[:80]}' is not an address, and kingbus does not look up names") from None
    return AccountHostPattern(str(address), (0, 0, text), ipaddress.ip_network(address))


def split_user_and_host(text: str) -> tuple[str, str] | None:
    """Split `app@10.1.%` or `'app'@'10.1.%'` into name and host, or return None if there is no host part."""
    name, _, host = text.rpartition("@")
    return (_strip_quotes(name), _strip_quotes(host)) if name and host else None


def _strip_quotes(text: str) -> str:
    quote = text[0]
    if len(text) > 1 and quote == text[-1] and quote in "'\"`":
        return text[1:-1].replace(quote * 2, quote)
    return text


def _parse_network_host(text: str) -> AccountHostPattern:
    """Parse a host part of the form ADDRESS/BITS or ADDRESS/MASK."""
    mask = text.partition("/")[2]
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        raise InvalidAccountHostError(f"'{text[:80]}' is not a network; write 10.1.0.0/16") from None
    if not mask.isdecimal() and mask != str(network.netmask):
        raise InvalidAccountHostError(f"'{text[:80]}' has no netmask; write 10.1.0.0/255.255.0.0")
    if text.partition("/")[0] != str(network.network_address):
        # Refuse a network address with host bits set. MySQL accepts such an address, but then nobody can log in.
        raise InvalidAccountHostError(f"'{text[:80]}' is not a network; write {network.network_address}/{mask}")
    return AccountHostPattern(text, (1 if mask.isdecimal() else 2, -network.prefixlen, text), network)


def _parse_wildcard_host(text: str) -> AccountHostPattern:
    """Parse a host pattern, in which % matches anything and _ matches one character."""
    parts, first = [""], -1
    for match in _HOST_PATTERN_TOKEN.finditer(text):
        if match["wild"] and first < 0:
            first = match.start()
        if match["wild"] == "%":
            parts.append("")
        elif match["wild"]:
            parts[-1] += "."
        else:
            sign = match["kept"] or match["plain"]
            if sign not in _IP_ADDRESS_CHARACTERS:
                raise InvalidAccountHostError(f"'{text[:80]}' matches no address, and kingbus does not look up names")
            parts[-1] += re.escape(sign)
    whole = parts[0]
    if len(parts) > 1:
        # Translate each text between two % wildcards into an atomic regex group, so that a pattern with many wildcards
        # cannot cause slow backtracking. No match is lost: taking the earliest occurrence leaves the most characters
        # for the rest of the pattern.
        between = "".join(f"(?>.*?{part})" for part in parts[1:-1])
        whole += f"{between}.*{parts[-1]}"
    return AccountHostPattern(text, (4, -first, text), None, re.compile(whole))


MATCH_ANY_HOST: Final = parse_account_host(ANY_HOST)
