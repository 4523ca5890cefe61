"""Updates the list of server addresses at which guards (the automatic failover processes) may log
in, when an admin request names database servers. See `state/approvals.py`.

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

CHANGE_APPROVALS_PATH: Final = "/internal/source/approvals"


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovalChange:
    """The server addresses that a request approves for automatic failover, or removes from the
    approved list, if an administrator sends the request.
    """

    channel: str
    add: Sequence[str] = ()
    drop: Sequence[str] = ()


def approval_change_for_request(request: object) -> ApprovalChange | None:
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
    return ApprovalChange(channel=request.channel, add=add, drop=drop)


@asynccontextmanager
async def update_approvals_around(
    forward: Callable[[str, str, object], Awaitable[Any]],
    named: ApprovalChange | None,
    *,
    is_admin: bool,
) -> AsyncIterator[None]:
    """Wrap an admin request so that the server addresses in it become approved for automatic
    failover only if an administrator sent the request.
    """
    if named is None:
        yield
        return

    async def change(**fields: object) -> None:
        try:
            await forward("PUT", CHANGE_APPROVALS_PATH, {"channel": named.channel, **fields})
        except UnavailableError as error:
            # Ignore an unknown operation, because a leader that runs kingbus 0.4.0 stores no
            # approvals.
            if error.code != NO_SUCH_OPERATION:
                raise

    if not is_admin:
        await change(stores_list=True)
    yield
    if is_admin and named.drop:
        await change(drop=list(named.drop))
    elif is_admin and named.add:
        # Ignore a failed approval, because the request itself has succeeded. The cluster's status
        # then reports the approval as missing.
        with suppress(KingbusError):
            await change(add=list(named.add))
