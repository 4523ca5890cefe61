"""Checks whether a server has errant transactions that need a decision, or has purged any that the relay lacks."""

from dataclasses import replace
from typing import NamedTuple

from kingbus.base.gtid_texts import split_into_arguments
from kingbus.base.problems import Effect
from kingbus.base.texts import escape_and_truncate, quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.source.choice.columns import name_tables_with_differences, select_unexplained
from kingbus.relay.source.choice.differences import find_possibly_errant_gtids
from kingbus.relay.source.choice.own_transactions import LaterDdl, OwnTransactions
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.choice.rules.continuity import (
    check_comparison_refused,
    check_history_comparison_pending,
    describe_anonymous_changes,
)
from kingbus.relay.source.choice.rules.remedies import (
    READ_OLD_SERVER_ADVICE,
    advise_accepting_errant,
    advise_failover,
    advise_gap_for,
    list_consents,
    seed_command,
)
from kingbus.relay.source.choice.weighing import (
    advise_on_additions,
    advise_on_other_columns,
    advise_without_gap,
    are_at_end,
    describe_later_ddl,
)
from kingbus.relay.state.choice import select_gtids_written_by


class _Errant(NamedTuple):
    """A server's errant transactions, and the ways on that make no gap."""

    gtids: GtidSet
    text: str
    advice: str
    is_proven: bool = False
    """Whether readers are known to get the right rows if they are relayed."""
    lead: str = ""
    """What to do before any of the commands."""


def _advise_other_server(case: CandidateSourceServer) -> tuple[str, Effect]:
    """Advise how to do without a server with errant transactions. One that may be in use is never to be erased."""
    if not case.may_be_rebuilt:
        return "", Effect.CHANGES_ROLE
    advice = f"Choose another server (`kingbus source candidates`), or rebuild this one (`{seed_command(case)}`). "
    return advice, Effect.ERASES


def check_purged_gtid_gap(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    missing = case.purged_missing_gtids
    if not missing:
        return None
    is_own = case.has_purged_only_own_gtids
    if is_own and (case.was_replica_after_purged_files or case.known.newly_accepted_gtids.contains(missing)):
        return None
    had = case.known.executed if case.has_sets else case.required_gtids
    text, named = case.sets.describe_purged_gtid_gap(missing, had, case.known.position)
    if is_own:
        return _refuse_purged(
            case,
            f"the source has purged transactions {text}. {case.address} wrote them itself. It is unknown what they "
            "changed, and whether it was the primary by then",
            "If another server still has them, pull from that one. ",
        )
    return SourceRuleExplanation(
        f"the source has purged transactions {text}",
        "Pull from a source that still has them, or accept that they are lost to every replica "
        f"that lacks them: `kingbus source accept-gap {split_into_arguments(named)}`",
    )


def _check_purged_errant_transactions(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    purged = case.purged_missing_gtids
    if case.known.newly_accepted_gtids.contains(purged):
        return None
    other, effect = _advise_other_server(case)
    text = (
        f"{case.address} has errant transactions, which did not come from the source: {purged}. It wrote them as a "
        "replica and has purged them, so it is unknown what they changed"
    )
    return _refuse_purged(case, text, other)._replace(effect=effect)


def _refuse_purged(case: CandidateSourceServer, text: str, lead: str) -> SourceRuleExplanation:
    """Refuse a server for its own purged transactions, and name what would be refused next once they are accepted."""
    purged = case.purged_missing_gtids
    supposed = CandidateSourceServer(case.known.with_accepted(purged), case.report, case.info, case.context)
    offer = (
        "Only if you know that the purged ones changed none of your tables, like a provider's heartbeats, let all "
        "readers go on without them"
    )
    errant = _find_copy(supposed) or _find_errant(supposed)
    if further := errant or check_comparison_refused(supposed):
        text, offer = f"{text}. Also, {further.text}", f"{offer}, as follows. {further.advice}"
    else:
        offer += f": {advise_accepting_errant(case, purged)}"
    return SourceRuleExplanation(
        text,
        f"{lead}{advise_gap_for(supposed, errant.gtids if errant else GtidSet())}. {offer}",
        errant=errant.gtids if errant else None,
        compares_without=purged if check_history_comparison_pending(supposed) else None,
    )


def _check_left_out_transactions(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    """Refuse to leave out anything but errant transactions, such as the old source's commits."""
    known = case.known
    if not known.left_out_gtids:
        return None
    if not case.sets.can_leave_out_transactions:
        return SourceRuleExplanation(f"{case.address} is MariaDB, which cannot leave single transactions out")
    undecided = replace(known, accepted_errant_gtids=GtidSet(), own_transactions=OwnTransactions())
    wrong = known.left_out_gtids.subtract(find_possibly_errant_gtids(undecided, case.info))
    if wrong := wrong.subtract(known.purged.subtract(known.required_gtids)):
        return SourceRuleExplanation(
            f"{wrong} cannot be left out: these are no errant transactions of {case.address}",
            f"To see which are: `kingbus source candidates --to {quote_shell_word(case.address)}`",
        )
    return None


def _find_copy(case: CandidateSourceServer) -> _Errant | None:
    copy, own = case.proof.copy, case.known.own_transactions
    if copy is None or own.harmless.contains(copy):
        return None
    text = (
        f"{case.address} has errant transactions, and none of the relay's in its binary log, as if a copy tool had "
        f"filled it: {copy}{own.describe(copy)}. It is unknown which of them applications have written since it took "
        "over"
    )
    advice = f"Only if no tool has copied rows there, relay them: {advise_accepting_errant(case, copy)}"
    if case.sets.can_leave_out_transactions:
        # A command with the whole set would take the applications' first writes from all readers.
        given = list_consents(case.known, case.context)
        more = [f"{each},SET" if each.startswith("--leave-out") else each for each in given]
        leave_out = advise_failover(case, more if case.known.left_out_gtids else ["--leave-out SET", *given])
        advice = (
            f"Only if the relay has read the old server to its end, leave a copy out: {leave_out}. SET is what "
            "`SELECT @@gtid_executed` showed at that server at the end of the copy, or all of these if no application "
            "has written there. If nobody noted it, find the tool's last transaction in that server's binary log with "
            f"mysqlbinlog. {READ_OLD_SERVER_ADVICE}. {advice}"
        )
    return _Errant(copy, text, advice)


def _find_errant(case: CandidateSourceServer) -> _Errant | None:
    own, columns = case.known.own_transactions, case.other_columns
    errant = case.proof.errant.subtract(case.known.own_transactions.harmless)
    if case.context.is_failover and not case.appears_promoted and not case.shares_gtids_with_source:
        # The failover target has not been promoted yet, so any transaction that it wrote itself and that the relay
        # lacks is errant.
        errant = errant.union(select_gtids_written_by(case.uuid, find_possibly_errant_gtids(case.known, case.info)))
    if not errant:
        return None
    unsent = errant.subtract(case.sets.select_relayed_gtids(errant, case.known.executed))
    effect = f"may never get {'them' if unsent == errant else unsent}" if unsent else "would apply them too late"
    text = (
        f"{case.address} has errant transactions, which did not come from the source: {errant}{own.describe(errant)}. "
        f"Replicas {effect}, and might differ from it"
    )
    if columns:
        text += f". It has other columns in {name_tables_with_differences(columns)}"
    if anonymous := describe_anonymous_changes(case):
        text += f". It also {anonymous}"
    if doubt := case.proof.refusal:
        text += f". Also, {doubt}"
    # An unread transaction may be the statement, and then the comparison passes.
    unexplained = columns if unsent else select_unexplained(columns, own.redefinitions) if own.has_read(errant) else {}
    relay, leave_out = advise_accepting_errant(case, errant, is_unproven=bool(unexplained or doubt)), ""
    if case.sets.can_leave_out_transactions:
        leave_out = advise_accepting_errant(case, errant, leaves_out=True, is_unproven=bool(columns or doubt))
    has_obstacle = unsent or anonymous or unexplained or doubt
    may_be_proven = not has_obstacle and are_at_end(own.additions, case.proof.other_columns)
    later = own.later_ddl if may_be_proven and own.only_add(errant) else None
    is_open = may_be_proven and not own.has_read(errant) and all(own.adding.contains_gtid(*it) for it in own.changes)
    if later is not None and later.text:
        text += f". {describe_later_ddl(escape_and_truncate(later.text, 200))}"
    elif later is not None and later.unread_from:
        text += f". The relay is checking later statements in its binary log, and has read up to {later.unread_from}"
        is_open = True
    wait = "They may need no gap, so first wait for the relay's next attempt, or repeat the command. "
    lead = wait if is_open else ""
    is_proven = later == LaterDdl()
    if unsent:
        advice = f"Only if readers can do without them, like an account: {relay}"
    else:
        advice = (advise_on_additions if is_proven else advise_without_gap)(relay=relay, leave_out=leave_out)
    if unexplained:
        missing = "Readers get no statement that explains these columns. So before you go on without a gap"
        advice += f". {advise_on_other_columns(missing)}"
    elif columns and leave_out:
        advice += f". {advise_on_other_columns('Before you leave them out')}"
    return _Errant(errant, text, advice, is_proven, lead)


def check_errant_transactions(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if refusal := _check_left_out_transactions(case) or _check_purged_errant_transactions(case):
        return refusal
    copy = _find_copy(case)
    if (found := copy or _find_errant(case)) is None:
        return None
    other, effect = ("", Effect.CHANGES_ROLE) if copy else _advise_other_server(case)
    advice = found.advice if found.is_proven else f"{advise_gap_for(case, found.gtids)}. {found.advice}"
    return SourceRuleExplanation(found.text, other + found.lead + advice, effect=effect, errant=found.gtids)
