"""The errors of requests to a database server. The `Source` errors also tell the receiver when to
retry.
"""

from typing import Final

from kingbus.errors import KingbusError

_ACCESS_DENIED_ERROR_CODES: Final = frozenset((1044, 1142, 1143, 1227))
ER_TOO_MANY_CONNECTIONS: Final = 1040
_UNSUPPORTED_FEATURE_ERROR_CODES: Final = frozenset((1193, 1146, 1109, 1064, 1682, 1049))


class ServerError(KingbusError):
    """A request to a database server has failed. `code` is the server's error number, or 0 if it
    sent none.
    """

    def __init__(self, message: str, code: int = 0, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code

    @property
    def is_access_denied(self) -> bool:
        """Whether the user lacks a privilege."""
        return self.code in _ACCESS_DENIED_ERROR_CODES

    @property
    def is_full(self) -> bool:
        """Whether the server has no connection left."""
        return self.code == ER_TOO_MANY_CONNECTIONS

    @property
    def is_unsupported(self) -> bool:
        """Whether the server does not know a variable, table or statement of the request."""
        return self.code in _UNSUPPORTED_FEATURE_ERROR_CODES


class ServerLostError(ServerError):
    """A server does not answer."""

    @property
    def is_down(self) -> bool:
        """Whether the connection was refused because nothing listens at the server's address."""
        cause = getattr(self.__cause__, "original_exception", self.__cause__)
        return isinstance(cause, ConnectionRefusedError | FileNotFoundError)


class ServerRefusedError(ServerError):
    """A server answered with an error."""


class SourceUnreachableError(ServerLostError):
    """The connection to the source failed or was lost. Retry soon, or try another candidate."""


class SourceDownError(SourceUnreachableError):
    """The source's host refused the connection: nothing listens at that address."""


class SourceBusyError(SourceUnreachableError):
    """The source is running, but has answered with a temporary error."""


class SourceRefusedError(ServerRefusedError):
    """The source answered with an error that an operator must deal with."""

    problem = "source-error"
    """The code under which the cluster's status reports this error as a health problem; see
    `health.table`.
    """


class SourceLoginError(SourceRefusedError):
    """The source has refused the relay's user name or password."""

    problem = "source-password"


class SourceAccountError(SourceRefusedError):
    """The source refuses the account whatever the password, for example because the account is
    locked.
    """


class SourcePrivilegeError(SourceRefusedError):
    """The relay's account on the source lacks the privilege REPLICATION SLAVE."""

    problem = "source-privilege"


class ReplicationImpossibleError(KingbusError):
    """The configuration of the relay or of the source makes replication impossible."""


class MissingTransactionsError(ReplicationImpossibleError):
    """The source or the relay lacks transactions that the other has."""
