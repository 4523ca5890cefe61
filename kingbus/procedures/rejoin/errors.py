"""How a rejoin is refused."""

from kingbus.errors import KingbusError


class OwnTransactionsError(KingbusError):
    """The server has transactions of its own, and no rewind was asked for."""


class MaybeConfirmedError(OwnTransactionsError):
    """Clients may have been told of its own transactions, so an operator must decide."""


class StrangerError(KingbusError):
    """Another server than the recorded one answers at the address. It was not touched."""


class InexactRewindError(KingbusError):
    """No rewind makes it equal to the source. The message is the reason."""


class RebuildError(KingbusError):
    """Only a rebuild makes it a replica. The hint is the command for that."""
