"""Chooses from which address to log in at a server on this machine, whose name is a loopback address here.

The server takes such a client for `localhost`, but the site's accounts may admit only its network. So a denied login
is repeated once from the machine's network address, and what has worked comes first from then on.
"""

from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net import resolver

_DENIED: Final = frozenset((1045, 1130, 1698))
_admitted: Final[dict[tuple[Address, str], bool]] = {}
"""Whether a user's last login at a server came from the network address."""


class LoginOrigin:
    """The local address of one login. None leaves it to the system."""

    def __init__(self, server: Address, user: str) -> None:
        self._server, self._key = server, (server, user)
        self._has_switched = False
        self.address = self._find_network_address() if _admitted.get(self._key) else None

    def switch_after(self, error_code: object) -> bool:
        """Take the other address if that may help, and return whether to try again."""
        if self._has_switched or error_code not in _DENIED or not (network := self._find_network_address()):
            return False
        self._has_switched, self.address = True, None if self.address else network
        return True

    def note_success(self) -> None:
        if self._has_switched:
            _admitted[self._key] = self.address is not None

    def _find_network_address(self) -> str | None:
        return resolver.own_network_address(self._server.host, self._server.port) or None
