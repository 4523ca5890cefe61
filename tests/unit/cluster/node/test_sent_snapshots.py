"""What a leader learns of the snapshots that it sent."""

from kingbus.cluster.node.peers import SNAPSHOT_SECONDS_MAX, UnacknowledgedSnapshots


def test_snapshot_succeeds_when_the_receiver_acknowledges_its_index():
    """An answer for less, or from somebody else, is none; the outcome is told once."""
    snapshots = UnacknowledgedSnapshots()
    snapshots.add(2, 50, 0.0)
    snapshots.add(3, 50, 0.0)
    snapshots.record_acknowledgement(2, 49)
    snapshots.record_acknowledgement(4, 50)
    assert snapshots.pop_transfer_outcomes(1.0) == []
    snapshots.record_acknowledgement(2, 50)
    snapshots.record_acknowledgement(2, 51)
    assert snapshots.pop_transfer_outcomes(1.0) == [(2, True)]
    assert snapshots.pop_transfer_outcomes(1.0) == []


def test_snapshot_fails_when_its_connection_is_lost():
    """Whoever is unreachable without a snapshot under way is nobody's concern."""
    snapshots = UnacknowledgedSnapshots()
    snapshots.mark_snapshot_lost(2)
    snapshots.add(2, 50, 0.0)
    snapshots.mark_snapshot_lost(2)
    snapshots.mark_snapshot_lost(2)
    assert snapshots.pop_transfer_outcomes(1.0) == [(2, False)]


def test_snapshot_send_counts_as_failed_if_the_follower_reconnects_afterwards():
    """Unless it opened its present one before the snapshot was sent."""
    snapshots = UnacknowledgedSnapshots()
    snapshots.add(2, 50, 5.0)
    snapshots.add(3, 50, 5.0)
    snapshots.mark_lost_on_reconnect(2, 4.0)
    snapshots.mark_lost_on_reconnect(3, 6.0)
    assert (snapshots.pop_transfer_outcomes(7.0), snapshots.receivers) == ([(3, False)], [2])


def test_unacknowledged_snapshot_times_out():
    """After a while, counted from the newest one that was sent."""
    snapshots = UnacknowledgedSnapshots()
    snapshots.add(2, 50, 0.0)
    snapshots.add(2, 60, 5.0)
    assert snapshots.pop_transfer_outcomes(SNAPSHOT_SECONDS_MAX) == []
    assert snapshots.pop_transfer_outcomes(5.0 + SNAPSHOT_SECONDS_MAX) == [(2, False)]


def test_snapshot_send_results_from_an_earlier_leadership_term_are_discarded():
    """The core does not ask for outcomes of an earlier leadership."""
    snapshots = UnacknowledgedSnapshots()
    snapshots.add(2, 50, 0.0)
    snapshots.record_acknowledgement(2, 50)
    snapshots.add(3, 50, 0.0)
    snapshots.clear()
    snapshots.record_acknowledgement(3, 50)
    assert snapshots.pop_transfer_outcomes(99.0) == []
