"""The errors with which a rejoin is refused."""

from kingbus.errors import KingbusError


class OwnTransactionsError(KingbusError):
    """A former source cannot become a replica, because it has transactions that no other server has
    and the operator did not pass `--rewind` to undo them.
    """


class MaybeConfirmedError(OwnTransactionsError):
    """The server may have confirmed its unreplicated transactions to clients, so an operator must
    decide whether to rewind them.
    """


class UnexpectedServerError(KingbusError):
    """The address of a recorded database server now leads to a server with a different UUID.
    Nothing was changed on that server.
    """


class InexactRewindError(KingbusError):
    """Undoing a former source's unreplicated transactions (`kingbus source rejoin --rewind`) cannot
    make its data equal to the current source's data. The message gives the reason.
    """


class RebuildError(KingbusError):
    """The server can become a replica only through a new copy of the data. The hint is the command
    for that.
    """
