"""Decides which of the primary's values a candidate gets before it takes writes. No I/O."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from kingbus.mysql.servers.behaviour.differences import (
    HIDDEN_PREFIX,
    Difference,
    build_difference,
    compare_setting,
    format_offset,
    hide_secrets,
)
from kingbus.mysql.servers.behaviour.reading import SYSTEM_ZONE, Behaviour
from kingbus.mysql.servers.behaviour.table import HANDED_OVER, Setting


def plan_handover(primary: Behaviour, candidate: Behaviour) -> list[Difference]:
    """List what the candidate must get, in order. A difference without a statement cannot be given."""
    return [found for each in HANDED_OVER if (found := _plan_setting(each, primary, candidate))]


def describe_obstacles(primary: str, candidate: str, found: Sequence[Difference]) -> str:
    texts = "; ".join(each.text for each in found)
    return f"{candidate} would store other values than {primary}, and cannot be given its settings: {texts}"


def update_values(before: Behaviour, now: Behaviour, *, kept: Collection[str]) -> Behaviour:
    """Return `before` with the values of `now` that a promotion hands over, except those in `kept`."""
    names = {each.name for each in HANDED_OVER if each.name in now.variables} - {*kept}
    return replace(
        before,
        variables={**before.variables, **{name: now.variables[name] for name in names}},
        offsets=now.offsets if "time_zone" in names else before.offsets,
    )


def list_lapsed(stored: Behaviour, present: Behaviour) -> dict[str, str]:
    """Return the given values that a restart has replaced by those of the server's own configuration."""
    values = hide_secrets(present).variables
    pairs = {each.name: stored.lent[each.name] for each in HANDED_OVER if each.name in stored.lent}
    lapsed = {name: given for name, (own, given) in pairs.items() if values.get(name) == own}
    return dict(hide_secrets(replace(stored, variables=lapsed)).variables)


def _plan_setting(setting: Setting, primary: Behaviour, candidate: Behaviour) -> Difference | None:
    wanted = primary.variables.get(setting.name, "")
    is_hidden = wanted.startswith(HIDDEN_PREFIX)
    found = compare_setting(setting, primary, hide_secrets(candidate) if is_hidden else candidate)
    if found is None or is_hidden:
        return found
    if setting.name == "init_connect":
        # It may write, since the server is about to be writable.
        given = build_difference(setting, candidate, wanted, found.text)
        return replace(found, statement=given.statement, value=wanted)
    if setting.name != "time_zone":
        return found
    is_named = wanted != SYSTEM_ZONE and not wanted.startswith(("+", "-"))
    if wanted == candidate.variables["time_zone"] and (is_named or {*primary.offsets} == {*candidate.offsets}):
        return None  # Only the rules' edition differs, or the year of the readings.
    if not is_named or candidate.has_named_zones:
        return found
    if primary.offsets == candidate.system_offsets:
        return build_difference(setting, candidate, SYSTEM_ZONE, found.text)
    if len({*primary.offsets}) == 1:
        return build_difference(setting, candidate, format_offset(primary.offsets[0]), found.text)
    by_hand = f"load the named time zones at {candidate.address}, after SET sql_log_bin = 0"
    return Difference(name=setting.name, text=found.text, by_hand=by_hand)
