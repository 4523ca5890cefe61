"""The routes with which `kingbus setup` tells the current folder of a site from an outdated copy."""

from dataclasses import dataclass
from typing import Annotated

from pydantic import Field

from kingbus.admin.api.errors import ConflictError
from kingbus.admin.api.schema import Body, Data
from kingbus.admin.common.operation import LeaderRoute, Route
from kingbus.admin.common.proposals import catch_up, propose
from kingbus.base.pb.command_pb2 import Command, SiteRevision
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.configuration import may_record_site_revision


class RecordSite(Body):
    """A revision of the site's folder, and the revision from which it was made."""

    revision: Annotated[int, Field(ge=0, lt=1 << 64)]
    based_on: Annotated[int, Field(ge=0, lt=1 << 64)]
    is_applied: bool


class SiteData(Data):
    """The revision of the site's folder that `kingbus setup apply` has last begun, and whether it has finished."""

    revision: int
    is_applied: bool


@dataclass(eq=False, repr=False, kw_only=True)
class SiteRevisionOperations:
    TAG = "members"

    node: RaftDriver
    relays: RelayStateMachine

    @property
    def _recorded(self) -> SiteRevision:
        return self.relays.state.site_revision or SiteRevision()

    @Route(
        "GET",
        "/site",
        role=AdminApiRole.ADMIN,
        summary="Show the recorded revision of the site's folder",
        error_statuses=(503,),
    )
    async def site_revision(self) -> SiteData:
        await catch_up(self.node)
        return SiteData(revision=self._recorded.revision, is_applied=self._recorded.is_applied)

    @LeaderRoute(
        "PUT",
        "/site",
        role=AdminApiRole.ADMIN,
        summary="Record a revision of the site's folder",
        audit_words="record/recorded a revision of the site's folder",
        description="Refused with 409 unless the recorded revision is 0, `based_on` or `revision`.",
    )
    async def record_site_revision(self, request: RecordSite) -> str:
        wanted = SiteRevision(revision=request.revision, based_on=request.based_on, is_applied=request.is_applied)
        if may_record_site_revision(self.relays.state, wanted):
            await propose(self.node, self.relays.state, Command(site_revision=wanted))
        # Another request may have come first in the log.
        if self._recorded.revision != wanted.revision:
            raise ConflictError(
                "this copy of the site's folder is outdated: the site has been changed from another copy",
                hint="use the folder with which `kingbus setup apply` ran last",
            )
        return ""
