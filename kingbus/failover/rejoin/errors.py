"""Defines the errors that `kingbus source rejoin` raises when it refuses to make a former source a replica."""

from kingbus.base.errors import KingbusError


class ErrantTransactionsError(KingbusError):
    """A former source cannot become a replica, because it has transactions that no other server has and the operator
    did not pass `--rewind` to undo them.
    """


class PossiblyConfirmedCommitsError(ErrantTransactionsError):
    """Raised when a former source may have reported success to clients for transactions that no other server has. An
    operator must decide whether to undo them with `--rewind`.
    """


class ServerUuidMismatchError(KingbusError):
    """The address of a recorded database server now leads to a server with a different UUID.
    Nothing was changed on that server.
    """


class RewindCannotRestoreDataError(KingbusError):
    """Undoing a former source's unreplicated transactions (`kingbus source rejoin --rewind`) cannot make its data equal
    to the current source's data. The message gives the reason.
    """


class ReseedRequiredError(KingbusError):
    """Raised when a server can become a replica only after its data has been replaced with a fresh copy. The error's
    hint is the `kingbus instance seed` command that makes the copy.
    """
