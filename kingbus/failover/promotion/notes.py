"""Builds the notes that tell the operator what is left to do after a promotion. This module does no I/O."""

from kingbus.base.texts import quote_shell_word
from kingbus.failover.fitness import named
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    is_read_only_by_provider,
    list_unrelated_channels,
)
from kingbus.failover.shared.observations import OldSourceReachability, OldSourceState
from kingbus.mysql.binlog.gtid import abbreviate_gtid_set
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import OperatorAccount


def read_only_after_restart_warnings(new: DatabaseServerFacts, origin: str | None) -> list[str]:
    """Return a warning for the operator if the newly promoted source would be read-only again after a restart, or else
    an empty list.

    `origin` names the option file that sets `read_only`, if known. A value stored by SET PERSIST overrides that file.
    """
    if origin is None and new.persisted and new.persisted >= new.guards - {"read_only"}:
        return []
    setting = f"read_only in {origin}" if origin else "a read_only in its configuration"
    guard = "A guard then makes it writable; without one, run there: SET GLOBAL read_only = OFF"
    return [f"after a restart, {setting} makes {new.address} read-only again. {guard}"]


def build_final_operator_notes(observed: PromotionObservations, account: OperatorAccount) -> list[str]:
    """Return the notes that the operator sees after a promotion: which unrelated replication channels the new source
    still has, and what remains to be done at each former source.
    """
    notes = [
        f"{observed.new.address} still replicates from {link.address}, which is not a source of the relay"
        for link in list_unrelated_channels(observed)
    ]
    for old in (observed.old, *observed.upstreams):
        is_left_to_guard = observed.by_guard and observed.is_cut_off and old is observed.old
        if old.reach is not OldSourceReachability.GONE and (
            old.reach is OldSourceReachability.HIDDEN or not is_left_to_guard
        ):
            notes += _operator_notes_on_old_source(observed, old, account)
    return notes


def _operator_notes_on_old_source(
    observed: PromotionObservations, old: OldSourceState, account: OperatorAccount
) -> list[str]:
    state = old.state
    rejoin = f"`{account.command('rejoin', old.address)}` makes the old source a replica"
    if (semi_sync := observed.new.semi_sync) is not None and semi_sync.is_enabled:
        rejoin += (
            f". Do not set {semi_sync.variable_name_for('enabled')} = OFF there yourself: that would confirm waiting "
            "commits"
        )
    if state is None:
        lost = (
            f"{old.address} was not made read-only. Keep applications away from it; when it is "
            f"back, `{account.command('fence', old.address)}` stops its writes"
        )
        notes = [lost, rejoin]
        if not observed.relay.asks_for_semi_sync:
            notes.append(
                "the relay ran without semi-sync, so the last commits that the old source confirmed may be missing"
            )
        return notes
    notes = []
    had = observed.relay.executed.union(observed.new.executed)
    if not state.links and (left := state.missing_gtids(state.executed, had=had)):
        notes.append(f"{old.address} has transactions that the relay lacks: {abbreviate_gtid_set(left)}")
    if state.binlog_filters:
        filters = named(state.binlog_filters)
        notes.append(
            f"the old source {old.address} has the binlog filters {filters}, so some of its data is on no other server"
        )
    if state.dialect.is_mariadb and "tx_read_only" not in state.guards:
        notes.append(
            f"read_only does not stop users with administrator privileges from writing at the old source {old.address}"
        )
    if is_read_only_by_provider(observed, state):
        forget = f"kingbus source forget {quote_shell_word(old.address)}"
        return [*notes, f"keep {old.address} read-only until it is retired, and run `{forget}`"]
    return notes if state.links else [*notes, rejoin]


def candidate_cleanup_notes(new: DatabaseServerFacts, reverting: list[str], user: str) -> list[str]:
    """Tell how to undo what a called-off promotion has left at its candidate, and its temporary `user`."""
    found = []
    if reverting:
        undo = "; ".join(dict.fromkeys(reverting))
        found.append(f"to undo the changes at {new.address}, run there: {undo}")
    if user and new.has_one_channel:
        found.append(
            f"then point {new.address} at its previous source again, because its only channel "
            "was replaced by a channel to the relay"
        )
    if user:
        found.append(
            f"unless you repeat the promotion, remove its temporary replication user: kingbus user drop {user}"
        )
    return found
