"""Checks whether the relay can replicate from a server at all, for example whether it writes a binary log."""

from collections.abc import Iterator

from kingbus.mysql.servers.group import explain_need_to_switch_member, list_stored_group_members
from kingbus.mysql.servers.server_info import AUTO_MODE, FILE_POSITION_MODE, SourceInfo, is_current_source
from kingbus.relay.source.choice.inputs import RelaySourceState
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.session_plan import configured_source_flavor, flavor_mismatch_message


def iter_settings_blocking_replication(known: RelaySourceState, info: SourceInfo) -> Iterator[tuple[str, str]]:
    """Yield `(setting name, reason)` for each setting of the server that makes replication to the relay impossible,
    such as `log_bin` being off.
    """
    flavor, own_uuid = configured_source_flavor(known.config), known.relay_server_uuid
    if known.flavor and known.config.flavor in {"", known.flavor}:
        if known.flavor != info.flavor:
            yield "version", flavor_mismatch_message(known.flavor, info.flavor)
    elif flavor not in {"", info.flavor}:
        text = f"the source is a {info.flavor} server ({info.version})"
        yield "version", f"{text}, and a {flavor} source is configured"
    if not info.has_binlog:
        yield "log_bin", "the source writes no binary log; start it with log_bin"
    elif info.binlog_engine:
        text = f"the source has binlog_storage_engine={info.binlog_engine}, whose log has no positions for readers"
        yield "log_bin", f"{text} to resume at; restart it without that option"
    if known.config.mode not in {AUTO_MODE, FILE_POSITION_MODE} and info.gtid_mode.upper() != "ON":
        text = f"the source has gtid_mode={info.gtid_mode or 'OFF'}; it must be ON"
        if known.is_empty or (known.source is not None and known.source.mode == FILE_POSITION_MODE):
            text += (
                ". Or relay it without GTIDs: `kingbus source stop`, `kingbus source set --mode position`, "
                "`kingbus source start`. For `kingbus run` with --source, add --mode position and restart it"
            )
        yield "gtid_mode", text
    if not info.server_uuid:
        yield "server_uuid", "the source has no server uuid"
    elif info.server_uuid.lower() == own_uuid.lower():
        yield "server_uuid", f"the source has this relay's own server uuid {own_uuid}"
    if info.server_id == 0:
        yield "server_id", "the source has server_id=0, so it refuses every replica"
    elif info.server_id == known.relay_server_id:
        yield ("server_id", f"source and relay have equal server ids ({known.relay_server_id}); they must differ")


def check_blocking_settings(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    reason = next((text for _, text in iter_settings_blocking_replication(case.known, case.info)), "")
    return SourceRuleExplanation(f"{case.address}: {reason}") if reason else None


def check_left_replication_group(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    known, group = case.known, case.info.group
    reason = case.info.galera_membership_problem or (group.problem if group is not None else "")
    if not reason and not case.is_named:
        members = list_stored_group_members(known.config, known.source)
        if case.is_chosen or case.address in members or (group is not None and group.is_writable_outside_group):
            is_last = is_current_source(case.info, known.source)
            reason = explain_need_to_switch_member(group, members, is_present=is_last)
    if not reason:
        return None
    hint = f"Let it join again: START GROUP_REPLICATION. If it replaces the group: {case.failover_command}"
    has_left = group is not None and not group.members
    return SourceRuleExplanation(f"{case.address}: {reason}", hint if has_left else "", cause=reason)
