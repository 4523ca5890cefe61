"""How a request to a server fails."""

from typing import Final

from kingbus.errors import KingbusError

_DENIED: Final = frozenset((1044, 1142, 1143, 1227))


class ServerLostError(KingbusError):
    """A server does not answer."""


class ServerRefusedError(KingbusError):
    """A server answered with an error."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.code = code

    @property
    def is_denied(self) -> bool:
        """Whether the user lacks a privilege."""
        return self.code in _DENIED
