"""The errors with which a rejoin is refused."""

from kingbus.errors import KingbusError


class OwnTransactionsError(KingbusError):
    """The server has transactions that no other server has, and the operator did not ask for a
    rewind.
    """


class MaybeConfirmedError(OwnTransactionsError):
    """The server may have confirmed its unreplicated transactions to clients, so an operator must
    decide whether to rewind them.
    """


class UnexpectedServerError(KingbusError):
    """A server other than the recorded instance answers at the address. That server was not
    changed.
    """


class InexactRewindError(KingbusError):
    """A rewind cannot make the server's data equal to the source's. The message gives the
    reason.
    """


class RebuildError(KingbusError):
    """The server can become a replica only through a new copy of the data. The hint is the command
    for that.
    """
