"""Checks whether a server's role allows it to be the source. For example, a replica of the relay cannot be."""

from kingbus.base.problems import Effect
from kingbus.base.texts import format_promotion_command, format_source_rejoin_command, quote_shell_word
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server_info import is_current_source
from kingbus.relay.source.choice.flavors.server_sets import filter_gtids_originating_on_server
from kingbus.relay.source.choice.rules.case import (
    CandidateSourceServer,
    SourceRuleExplanation,
    is_source_awaiting_promotion,
)
from kingbus.relay.source.choice.rules.remedies import get_rebuild_effect, seed_command
from kingbus.relay.state.suspects import get_table_filter_user


def check_replication_loop(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if (
        case.is_chosen
        and case.report.replicates_from_relay
        and not (case.is_named or is_source_awaiting_promotion(case.choice))
    ):
        return _replicates_from_relay_result(case)
    return None


def _replicates_from_relay_result(case: CandidateSourceServer) -> SourceRuleExplanation:
    return SourceRuleExplanation(f"{case.address} replicates from this relay; it can be used once it is promoted")


def check_second_writable_primary(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if case.info.read_only or not case.unreplicated_own_gtids:
        return None
    # Check whether this server keeps committing its own transactions. If two primaries replicate from each other, that
    # is the only sign that both accept writes.
    goes_on = bool(case.unreplicated_own_gtids.intersect(case.context.gtids_written_while_watched))
    if not (case.retired is not None or case.appears_promoted or goes_on):
        return None
    address, gtids = quote_shell_word(case.address), case.unreplicated_own_gtids
    fence, promote = f"`kingbus source fence {address} --as USER`", format_promotion_command(case.address)
    if case.is_site_managed:
        fence, promote = "set read_only in its provider's settings", case.failover_command
    if case.retired is not None:
        return SourceRuleExplanation(
            f"{case.address} is a second writer: it was replaced as the source, and has committed transactions that no "
            f"replica gets: {_describe_unreplicated(case)}",
            f"Stop the writes at that server at once: {fence}. If no application uses it, and you need none of these "
            f"transactions, stop monitoring it: `kingbus source forget {address}`",
            errant=gtids,
        )
    return SourceRuleExplanation(
        f"{case.address} is a second writer: it takes writes beside the source, and has committed transactions that no "
        f"replica gets: {_describe_unreplicated(case)}",
        f"If that server is the primary now: `{promote}`. Otherwise stop its writes: {fence}. Or make the current "
        "source replicate from that server",
        errant=gtids,
    )


def _describe_unreplicated(case: CandidateSourceServer) -> str:
    gtids = case.unreplicated_own_gtids
    text = case.sets.format_gtids_for_message(gtids)
    if case.known.own_transactions.changes:
        return text + case.known.own_transactions.describe(gtids)
    return f"{text} (it is unknown what they change)"


def check_unreplicated_commits(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if case.retired is None or not case.unreplicated_own_gtids:
        return None
    text = f"{case.address}, a former source, has transactions that no replica has: {_describe_unreplicated(case)}"
    if case.is_managed:
        return SourceRuleExplanation(
            text,
            "Read these transactions with mysqlbinlog, and repeat the important ones at "
            f"the source. Then stop monitoring the server: `kingbus source forget {quote_shell_word(case.address)}`",
            effect=Effect.NONE,
            errant=case.unreplicated_own_gtids,
        )
    return SourceRuleExplanation(
        text,
        f"List these transactions with `{format_source_rejoin_command(case.address)}`, and repeat "
        "the important ones at the source. Then run that command with --rewind, or rebuild the server "
        f"(`{seed_command(case)}`). Or stop monitoring the server: "
        f"`kingbus source forget {quote_shell_word(case.address)}`",
        effect=Effect.ERASES,
        errant=case.unreplicated_own_gtids,
    )


def check_table_filtered_replica(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    key = derive_server_identity(case.sets.replica_uuid, case.info.server_id)
    user = get_table_filter_user(case.choice, key)
    # Servers that replicated only some tables may not become the source. Exempt the current source, so that a
    # table-filtered client that falsely uses the source's server id cannot stop replication.
    if not user or is_current_source(case.info, case.known.source):
        return None
    rebuild = f", or rebuild this one: `{seed_command(case)}`" if case.may_be_rebuilt else ""
    return SourceRuleExplanation(
        f"{case.address} has replicated as user {user}, with --tables: its GTID set is complete, "
        "but it lacks the changes of all other tables",
        f"Use another server{rebuild}. If it has a full copy of the data by now: "
        f"`kingbus source reseeded {quote_shell_word(key)}`",
        effect=get_rebuild_effect(case),
    )


def check_ahead_of_source(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    former = case.context.former
    if not case.needs_claim or case.automatic_takeover_reason or not case.context.is_stalled or former is None:
        return None
    if former.info is None or not former.info.read_only or case.shares_gtids_with_source:
        return None
    extra = case.sets.find_gtids_missing_at_relay(case.known.executed.union(case.known.gtids_before_newest_file))
    extra = extra.subtract(filter_gtids_originating_on_server(case.info, extra)).subtract(former.info.gtid_executed)
    if not extra:
        return None
    return SourceRuleExplanation(
        f"{case.address} has transactions that the read-only source does not get: "
        f"{case.sets.format_gtids_for_message(extra)}",
        f"Fail over to the server that wrote these transactions, or to this server: `{case.failover_command}`",
    )


def check_is_replaced_former_source(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if case.needs_claim and not case.automatic_takeover_reason and case.retired is not None and not case.is_at_address:
        if case.report.replicates_from_relay:
            return _replicates_from_relay_result(case)
        return SourceRuleExplanation(
            f"{case.address} is a former source, and has not been promoted again",
            f"To go back: {case.failover_command}",
        )
    return None


def check_unpromoted_standby(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if not case.needs_claim or case.automatic_takeover_reason:
        return None
    if case.report.replicates_from_relay:
        return _replicates_from_relay_result(case)
    if case.appears_promoted and case.info.replication == "unseen" and not case.is_equivalent_to_source:
        return SourceRuleExplanation(
            f"{case.address} is not written to, and the relay's account may not see whether it is still a replica",
            f"If it was promoted: {case.failover_command}",
        )
    if case.appears_promoted or case.is_equivalent_to_source:
        return SourceRuleExplanation(
            f"{case.address} is not written to, and the source is not lost, so the relay does not switch to this server"
        )
    return SourceRuleExplanation(f"{case.address} is a standby; it can be used once it is promoted")
