"""Updates the list of server addresses at which guards may log in, when an admin request names database servers. See
`relay/state/instances.py`.

Only the node that received the request knows the sender's role, so this code runs on that node, before and after the
request.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from kingbus.admin.channels.models import Failover, SourceSettings
from kingbus.admin.service.additions import SqlSourceChange
from kingbus.base.errors import KingbusError
from kingbus.failover.node import models

CHANGE_APPROVALS_PATH: Final = "/internal/source/approvals"


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovedAddressesChange:
    """The server addresses that a request approves for automatic failover, or removes from the approved list, if an
    administrator sends the request.
    """

    channel: str
    add: Sequence[str] = ()
    drop: Sequence[str] = ()


def approval_change_for_request(request: object) -> ApprovedAddressesChange | None:
    """Return the database server addresses that an admin request would add to, or remove from, the list at which
    automatic failover may log in. Return None if the request does not affect that list.
    """
    add: list[str] = []
    drop: list[str] = []
    match request:
        case SourceSettings() if request.addresses:
            add = request.addresses
        case SqlSourceChange():
            add = list(request.addresses)
        case Failover(to=str(address)) | models.BeginPromotion(candidate=address):
            add = [address]
        case models.AdvancePromotion(fenced=models.FencedServer(address=address)):
            add = [address]
        case models.EditInstance():
            # Approve the address for automatic failover only if the request adds the server or sets its role or
            # `may_promote`. Other edits, such as a new failover priority, do not approve it.
            is_bare = request.model_fields_set <= {"address", "channel"}
            if is_bare or request.role is not None or request.may_promote is not None:
                add = [request.address]
        case models.ApproveInstance():
            return None
        case models.NameInstance(address=address) | models.ForgetCandidate(mysql_addr=address):
            drop = [address]
        case _:
            return None
    return ApprovedAddressesChange(channel=request.channel, add=add, drop=drop)


@asynccontextmanager
async def with_address_approvals(
    forward: Callable[[str, str, object], Awaitable[Any]], request: object, is_admin: bool
) -> AsyncIterator[None]:
    """Wrap an admin request that names database servers. If an administrator sent it, then after it succeeds, update
    the list of addresses at which automatic failover may log in. Requests from other users never add to that list.
    """
    if (named := approval_change_for_request(request)) is None:
        yield
        return

    async def change(**fields: object) -> None:
        await forward("PUT", CHANGE_APPROVALS_PATH, {"channel": named.channel, **fields})

    if not is_admin:
        await change(stores_list=True)
    yield
    if is_admin and named.drop:
        await change(drop=list(named.drop))
    elif is_admin and named.add:
        # Do not fail the admin request, which has already succeeded, if approving its server addresses for automatic
        # failover fails. `kingbus status` then reports the missing approval.
        with suppress(KingbusError):
            await change(add=list(named.add))
