"""The recorded revision of the site's folder."""

from kingbus.base.pb.command_pb2 import Command, SiteRevision
from kingbus.relay.state.relay_state import RelayState
from tests.support.state.applied_commands import Applied


def test_only_a_successor_replaces_the_revision_which_is_saved_with_the_state() -> None:
    applied = Applied()
    for revision, based_on, is_accepted in ((5, 3, True), (5, 3, True), (6, 3, False), (7, 5, True), (0, 0, False)):
        wanted = SiteRevision(revision=revision, based_on=based_on, is_applied=True)
        assert applied.apply(Command(site_revision=wanted)).is_accepted == is_accepted
    record = applied.state.to_record()
    assert RelayState.from_record(record).site_revision == SiteRevision(revision=7, is_applied=True)
