"""Updates the approved addresses of `state/approvals.py` when a request names database servers.

Only the node that received the request knows the sender's role, so this code runs on that node,
before and after the request.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from kingbus.admin.api import schema
from kingbus.admin.api.codes import NO_SUCH_OPERATION
from kingbus.admin.api.errors import UnavailableError
from kingbus.errors import KingbusError

CHANGE_APPROVALS: Final = "/internal/source/approvals"


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedServers:
    """The addresses that a request approves and revokes if an administrator sends it."""

    channel: str
    add: Sequence[str] = ()
    drop: Sequence[str] = ()


def servers_named_in(request: object) -> NamedServers | None:
    """Return the addresses that a request adds or removes, or None if it does neither."""
    add: list[str] = []
    drop: list[str] = []
    match request:
        case schema.SourceSettings() if request.addresses:
            add = request.addresses
        case schema.Failover(to=str(address)) | schema.BeginPromotion(candidate=address):
            add = [address]
        case schema.AdvancePromotion(fenced=schema.FencedServer(address=address)):
            add = [address]
        case schema.EditInstance():
            # Setting a priority, or a guard's note about a server, does not approve the address.
            is_bare = request.model_fields_set <= {"address", "channel"}
            if is_bare or request.role is not None or request.may_promote is not None:
                add = [request.address]
        case schema.ApproveInstance():
            return None
        case schema.NameInstance(address=address) | schema.ForgetCandidate(mysql_addr=address):
            drop = [address]
        case _:
            return None
    return NamedServers(channel=request.channel, add=add, drop=drop)


@asynccontextmanager
async def approving(
    forward: Callable[[str, str, object], Awaitable[Any]],
    named: NamedServers | None,
    *,
    is_admin: bool,
) -> AsyncIterator[None]:
    """Wrap a request so that the addresses that it names become approved only if `is_admin`."""
    if named is None:
        yield
        return

    async def change(**fields: object) -> None:
        try:
            await forward("PUT", CHANGE_APPROVALS, {"channel": named.channel, **fields})
        except UnavailableError as error:
            if error.code != NO_SUCH_OPERATION:  # A leader of 0.4.0 stores no approvals.
                raise

    if not is_admin:
        await change(stores_list=True)
    yield
    if is_admin and named.drop:
        await change(drop=list(named.drop))
    elif is_admin and named.add:
        # The request itself has succeeded. If the approval fails, the status reports it as missing.
        with suppress(KingbusError):
            await change(add=list(named.add))
