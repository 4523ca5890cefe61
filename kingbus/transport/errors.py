"""Defines the errors that can occur on the network connections between kingbus nodes."""

from collections.abc import Sequence

from kingbus.base.errors import KingbusError


class TransportError(KingbusError):
    """The base class of all errors on the network connections between kingbus nodes."""


class FrameError(TransportError):
    """Raised if another node sends data that violates the protocol between nodes, such as an unknown frame type, a
    wrong checksum or a malformed message.
    """


class ConnectionEndedError(TransportError):
    """Raised if the other node closes the connection cleanly, not in the middle of a message. This is not a protocol
    violation.
    """


class HelloRefusedError(TransportError):
    """Raised if another node refuses this node's connection during the handshake. `code` is one of the constants in
    `hello.Refusal`. `process_id` is that of the refusing process, or 0.
    """

    def __init__(self, code: str, reason: str, *, process_id: int = 0) -> None:
        super().__init__(f"refused ({code}): {reason}")
        self.code = code
        self.process_id = process_id


class CloneError(TransportError):
    """Raised if the members reach another process at this member's address, and none reaches this one."""

    def __init__(self, *, name: str, urls: Sequence[str], teller: str) -> None:
        super().__init__(
            f"this node is a clone of the member {name}: {teller} reaches another process as {name} at "
            f"{', '.join(urls)}, and that one stays the member",
            hint="On a cloned machine, disable the services kingbus and kingbus-guard, and delete the copied data-dir. "
            "If this node should be the member, stop the other one, let the address lead here, and start again.",
        )


class PeerUnreachableError(TransportError):
    """Raised if another node cannot be connected to, or the connection breaks or times out.

    If `was_sent` is true, the request may have reached the node; otherwise it certainly did not. `is_down` says that
    the node's host refused the connection, so the kingbus process is not running there.
    """

    def __init__(self, message: str, *, was_sent: bool = False, is_down: bool = False) -> None:
        super().__init__(message)
        self.was_sent = was_sent
        self.is_down = is_down


class TlsError(PeerUnreachableError):
    """Raised if the TLS handshake or the encrypted connection with another node fails.

    `is_silent` is true if the other side closed the connection without sending any TLS data, probably because it does
    not use TLS.
    """

    def __init__(self, message: str, *, is_silent: bool = False) -> None:
        super().__init__(message)
        self.is_silent = is_silent


class CallRefusedError(TransportError):
    """Raised by the handler of an RPC request from another node, to answer with the HTTP-like error `status` and
    `message`.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class AddressInUseError(TransportError):
    """Raised if the node cannot listen for other nodes, because another process already uses the address and port."""

    hint = "Stop the other process, or choose another address."
