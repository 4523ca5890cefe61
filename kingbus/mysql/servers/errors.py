"""Exceptions for failed requests to a MySQL or MariaDB server. The classes named `Source...` also tell the relay's
replication task whether a retry can help.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.net.resolver import describe_attempt
from kingbus.base.problems import ProblemCode

_ACCESS_DENIED_ERROR_CODES: Final = frozenset((1044, 1142, 1143, 1227))
ER_TOO_MANY_CONNECTIONS: Final = 1040
ER_ACCESS_DENIED: Final = 1045
ER_NO_SUCH_THREAD: Final = 1094
ER_LOCK_WAIT_TIMEOUT: Final = 1205
_UNSUPPORTED_FEATURE_ERROR_CODES: Final = frozenset((1193, 1146, 1109, 1064, 1682, 1049))
CR_SSL_CONNECTION_ERROR: Final = 2026
"""A client's error for a server whose TLS fails or is missing."""


class ServerError(KingbusError):
    """A request to a database server has failed. `code` is the server's error number, or 0 if it sent none."""

    def __init__(self, message: str, code: int = 0, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code

    @property
    def is_access_denied(self) -> bool:
        """Whether the user lacks a privilege."""
        return self.code in _ACCESS_DENIED_ERROR_CODES

    @property
    def is_full(self) -> bool:
        """Whether the server answered "Too many connections" (error 1040)."""
        return self.code == ER_TOO_MANY_CONNECTIONS

    @property
    def is_unsupported_feature(self) -> bool:
        """Whether the server does not know a variable, table or statement of the request."""
        return self.code in _UNSUPPORTED_FEATURE_ERROR_CODES


class ServerConnectionLostError(ServerError):
    """The connection to a database server could not be opened, was lost, or timed out."""

    @property
    def is_down(self) -> bool:
        """Whether the connection was refused because nothing listens at the server's address."""
        cause = getattr(self.__cause__, "original_exception", self.__cause__)
        return isinstance(cause, ConnectionRefusedError | FileNotFoundError)


class ServerRefusedError(ServerError):
    """A server answered with an error."""


class SourceUnreachableError(ServerConnectionLostError):
    """The connection to the source server failed or was lost. The caller should retry soon, or try another configured
    source address.
    """


class SourceDownError(SourceUnreachableError):
    """The source's host refused the connection: nothing listens at that address."""


class SourceBusyError(SourceUnreachableError):
    """The source server is running, but answered with a temporary error such as "Too many connections", so a retry may
    succeed.
    """


class HourlyLimitError(SourceBusyError):
    """The account has used up the hourly limit `limit`, such as MAX_QUERIES_PER_HOUR."""

    def __init__(self, message: str, code: int, *, limit: str) -> None:
        hint = f"Wait until the server's hour is over, or remove the limit: ALTER USER with {limit} 0."
        super().__init__(message, code, hint=hint)
        self.limit = limit


class SourceRefusedError(ServerRefusedError):
    """The source server answered with an error that retrying will not fix, such as a wrong password or a missing
    privilege.
    """

    problem = ProblemCode.SOURCE_ERROR
    """The problem code under which `kingbus status` reports this error; the codes are listed in `ProblemCode`."""


class SourceLoginError(SourceRefusedError):
    """The source has refused the relay's user name or password."""

    problem = ProblemCode.SOURCE_PASSWORD


class SourceAccountUnusableError(SourceRefusedError):
    """The source refuses the account whatever the password, for example because the account is locked."""


class TokenRefusedError(SourceAccountUnusableError):
    """The source has refused a login token. Unlike a wrong password, the next one may work."""


class NoLoginTokenError(SourceRefusedError):
    """This machine cannot sign a login token. The source was not asked, so this says nothing about its health."""


class SourcePrivilegeError(SourceRefusedError):
    """The relay's account on the source lacks the privilege REPLICATION SLAVE."""

    problem = ProblemCode.SOURCE_PRIVILEGE


class ReplicationImpossibleError(KingbusError):
    """The configuration of the relay or of the source makes replication impossible."""


class MissingTransactionsError(ReplicationImpossibleError):
    """Replication cannot continue, because the source no longer has transactions that the relay needs, or lacks
    transactions that the relay has already received.
    """


@contextmanager
def naming_the_attempt(address: str) -> Iterator[None]:
    """Add to the error of a login that gets no answer from where, and at which addresses, it was tried."""
    try:
        yield
    except SourceBusyError:
        raise
    except ServerConnectionLostError as error:
        error.args = (f"{error} {describe_attempt(address)}",)
        raise
