"""Defines the options of `kingbus source rejoin`, and the errors that it raises when it refuses to make a former source
a replica.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.mysql.servers.server import OperatorAccount


@dataclass(frozen=True, slots=True, kw_only=True)
class RejoinOptions:
    """The options of `kingbus source rejoin`, which makes the server at `address` a replica of the relay.

    If `replica_credentials` is None, a replication user is created on the relay. `relay_listener_addresses` overrides
    the addresses at which the server reaches the relay. With `undoes_only_unconfirmed`, a commit is not undone if its
    client may have been told that it succeeded. If `identity` is set, a server with a different UUID is left unchanged.
    """

    address: str
    account: OperatorAccount
    identity: str = ""
    channel: str = ""
    undo_unreplicated: bool = False
    undoes_only_unconfirmed: bool = False
    undone_changes_save_path: Path = Path()
    replica_credentials: tuple[str, Secret] | None = None
    relay_listener_addresses: Sequence[Address] = ()
    adds: bool = False
    """Whether the server is being added to the cluster's list of database servers (`kingbus instance add` or
    `instance seed`). Its UUID then need not match an earlier record of the same address.
    """
    has_fresh_copy: bool = False
    may_promote: bool | None = None
    tls: Mapping[str, str] = field(default_factory=dict)

    @property
    def failover_request(self) -> FailoverRequest:
        """The request by which the relay examines this server."""
        return FailoverRequest(candidate_address=self.address, channel=self.channel)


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
