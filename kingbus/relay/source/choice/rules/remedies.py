"""Writes the commands that several rules advise."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kingbus.base.gtid_texts import split_into_arguments
from kingbus.base.problems import Effect
from kingbus.base.texts import format_instance_seed_command, format_promotion_command
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.relay.source.choice.inputs import RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.rules.case import CandidateSourceServer
from kingbus.relay.source.choice.weighing import advise_gap

READ_OLD_SERVER_ADVICE: Final = (
    "If the relay lacks transactions of the old server, first fail over to that server's own address, let the relay "
    "catch up, and then switch again"
)


def seed_command(case: CandidateSourceServer) -> str:
    dialect = ReplicationSqlDialect.from_version_string(case.info.version)
    return format_instance_seed_command(case.address, can_clone=dialect.has_clone_plugin)


def get_rebuild_effect(case: CandidateSourceServer) -> Effect:
    """Return the effect of advice that offers a rebuild, which it never does for a server that may be in use."""
    return Effect.ERASES if case.may_be_rebuilt else Effect.CHANGES_ROLE


def list_consents(
    known: RelaySourceState,
    context: SourceDecisionContext,
    *,
    errant: GtidSet | None = None,
    left_out: GtidSet | None = None,
    loss: bool = False,
    unproven: bool = False,
) -> list[str]:
    """Return the options of a failover that accepts these risks, and all that the present request accepts."""
    left_out = known.left_out_gtids.union(left_out or GtidSet())
    relayed = known.newly_accepted_gtids.union(errant or GtidSet()).subtract(left_out)
    words = [f"{name} {gtids}" for name, gtids in (("--accept-errant", relayed), ("--leave-out", left_out)) if gtids]
    words += ["--accept-loss"] if loss or context.accepts_loss else []
    words += ["--accept-unproven"] if unproven or context.accepts_unverified_history else []
    return words


def advise_failover(case: CandidateSourceServer, consents: Sequence[str]) -> str:
    """Advise the failover with the options from `list_consents`. A replica must be promoted too."""
    is_promoted = case.appears_promoted or case.is_chosen or case.is_group_or_galera_member
    if is_promoted or case.is_site_managed or not case.context.is_failover:
        return f"`{' '.join([case.failover_command, *consents])}`"
    promote = " ".join([format_promotion_command(case.address), *consents])
    return f"`{promote}`. Without --as, only the relay switches to it"


def advise_gap_for(case: CandidateSourceServer, gtids: GtidSet) -> str:
    """Advise the commands that go on at the server, with a gap in place of `gtids` and of what the request accepts."""
    known = case.known
    gtids = gtids.union(known.newly_accepted_gtids).subtract(known.anonymous_part.gtids)
    accept = f"`kingbus source accept-gap {split_into_arguments(gtids)}`"
    consents = list_consents(replace(known, newly_accepted_gtids=GtidSet(), left_out_gtids=GtidSet()), case.context)
    if not case.is_at_address:
        commands = f"`kingbus source stop`, {accept}, {advise_failover(case, consents)}"
        return advise_gap(f"once the old source takes no writes and the relay has read it to its end, {commands}")
    return advise_gap(accept if known.config.started else f"{accept}, `kingbus source start`")


def advise_takeover_gap(case: CandidateSourceServer) -> str:
    """Advise a gap in place of what the server has written since it took over."""
    if case.known.is_at_takeover_gap:
        return "Readers stop at the accepted gap anyway"
    if own := case.own_unrelayed_gtids.union(case.known.newly_accepted_gtids).subtract(case.known.anonymous_part.gtids):
        return advise_gap_for(case, own)
    return "For a gap, at which all readers stop, let it commit a transaction first; this error then names the gap"


def advise_safe_way(case: CandidateSourceServer) -> str:
    """Advise what needs no knowledge of the readers: a gap at a server that has taken over, and otherwise another."""
    has_taken_over = case.is_at_address or case.appears_promoted or case.own_unrelayed_gtids
    return advise_takeover_gap(case) if has_taken_over else "Choose another server (`kingbus source candidates`)"


def advise_accepting_errant(
    case: CandidateSourceServer, errant: GtidSet, *, leaves_out: bool = False, is_unproven: bool = False
) -> str:
    """Advise the failover that relays `errant` or leaves it out."""
    left_out = errant if leaves_out else None
    return advise_failover(
        case, list_consents(case.known, case.context, errant=errant, left_out=left_out, unproven=is_unproven)
    )


def advise_accepting_unproven(case: CandidateSourceServer) -> str:
    return advise_failover(case, list_consents(case.known, case.context, unproven=True))
