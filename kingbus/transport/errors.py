"""The errors of connections between two members."""

from kingbus.errors import KingbusError


class TransportError(KingbusError):
    """Base class of the transport's errors."""


class FrameError(TransportError):
    """Received bytes that are not a valid frame, or a frame with invalid content."""


class ConnectionEndedError(TransportError):
    """The other side closed the connection between two frames, which is allowed."""


class HelloRefusedError(TransportError):
    """Raised if another node refuses this node's connection during the handshake. `code` is one of
    the constants in `hello.Refusal`.
    """

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(f"refused ({code}): {reason}")
        self.code = code


class PeerUnreachableError(TransportError):
    """Raised if another node cannot be connected to, or the connection breaks or times out.

    If `was_sent` is true, the request may have reached the node; otherwise it certainly did not.
    `is_down` says that the node's host refused the connection, so the kingbus process is not
    running there.
    """

    def __init__(self, message: str, *, was_sent: bool = False, is_down: bool = False) -> None:
        super().__init__(message)
        self.was_sent = was_sent
        self.is_down = is_down


class TlsError(PeerUnreachableError):
    """A TLS handshake or connection that failed, and why.

    `is_silent`: the other side closed without sending any TLS, probably because it does not support
    it.
    """

    def __init__(self, message: str, *, is_silent: bool = False) -> None:
        super().__init__(message)
        self.is_silent = is_silent


class CallRefusedError(TransportError):
    """The handler of a peer's request raises this error to reply with a status other than 200."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class AddressInUseError(TransportError):
    """Another process listens on this address already."""

    hint = "Stop the other process, or choose another address."
