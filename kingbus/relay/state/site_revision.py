"""Keeps the revision of the site's folder that `kingbus setup apply` has last worked from."""

from kingbus.base.pb.command_pb2 import SiteRevision
from kingbus.relay.state.contents import RelayStateData


def may_record_site_revision(state: RelayStateData, wanted: SiteRevision) -> bool:
    """Return whether `wanted` repeats the recorded revision, follows it, or is the first."""
    return state.site_revision is None or state.site_revision.revision in {0, wanted.based_on, wanted.revision}


def apply_site_revision(state: RelayStateData, wanted: SiteRevision) -> str:
    """Record a revision. Return "", or the reason why nothing was changed."""
    if not may_record_site_revision(state, wanted):
        return f"the site's revision {wanted.revision} does not follow the recorded one"
    state.site_revision = SiteRevision(revision=wanted.revision, is_applied=wanted.is_applied)
    return ""
