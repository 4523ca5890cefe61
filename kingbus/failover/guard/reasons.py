"""Builds the sentences that explain why the guard (`kingbus source guard`) promoted one replica and not the others.
This module does no I/O.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from kingbus.base.texts import escape_and_truncate
from kingbus.relay.source.choice.ranking import PromotionAssessment, newer_version_warning, rank_for_failover

FAILOVER_EXPLANATION_SERVERS_MAX: Final = 16
"""The explanation of an automatic failover has one sentence for each server that was not promoted, up to this many
servers. Any further servers share one sentence.
"""
PROMOTION_REASON_CHARACTERS_MAX: Final = 400
"""The maximum length of one sentence that explains why a replica was or was not promoted. The admin API's
`ExplainChoice` enforces this limit and `FAILOVER_EXPLANATION_SERVERS_MAX` too.
"""


def explain_candidate_choice(
    chosen: str, judgements: Iterable[PromotionAssessment], excluded: Mapping[str, str]
) -> list[str]:
    """Explain an automatic failover: return one sentence on why the replica at the address `chosen` is promoted, and
    one for each other server on why it is not.

    `judgements` are the promotion assessments of all servers except the source. `excluded` maps addresses to further
    reasons for which the guard has ruled those servers out.
    """
    found = rank_for_failover(judgements)
    winner = next((each for each in found if each.address == chosen), None)
    others = [each for each in found if each is not winner]
    rivals = [each for each in others if each.is_promotable and each.address not in excluded]
    best = next((each for each in found if each.is_promotable and each.address not in excluded), None)
    is_best = winner is best
    if winner is None or not is_best:
        reasons = [f"{chosen} is chosen for reasons that only the guard's output shows"]
    else:
        rank = f"the best of {len(rivals) + 1} fit candidates"
        rank = rank if rivals else "the only fit candidate"
        state = f"it {_describe_replication_lag(winner)}, and its priority is {winner.priority}"
        reasons = [f"{chosen} is chosen as {rank}: {state}"]
    versions = {each.address: each.version for each in found}
    for each in others[:FAILOVER_EXPLANATION_SERVERS_MAX]:
        why = excluded.get(each.address) or _explain_why_not_promoted(each, winner if is_best else None, versions)
        reasons.append(f"{each.address} is not chosen: {why}")
    if rest := others[FAILOVER_EXPLANATION_SERVERS_MAX:]:
        names = ", ".join(each.address for each in rest)
        reasons.append(f"further servers that were not chosen either, and ranked last ({len(rest)}): {names}")
    return [escape_and_truncate(each, PROMOTION_REASON_CHARACTERS_MAX) for each in reasons]


def _describe_replication_lag(found: PromotionAssessment) -> str:
    if found.verdict == "ready":
        return "has caught up"
    if found.seconds_behind:
        return f"lags by {found.seconds_behind} s"
    return "is not known to have caught up with the source"


def _explain_why_not_promoted(
    other: PromotionAssessment, winner: PromotionAssessment | None, versions: Mapping[str, str]
) -> str:
    """Explain why a server was not chosen for promotion, by naming the criterion that ranks it after the `winner`."""
    if not other.is_promotable:
        reason = other.reason.removeprefix(f"{other.address}: ") or f"it is {other.verdict}"
        if reason.startswith(f"{other.address} "):
            reason = "it" + reason.removeprefix(other.address)
        return f"it cannot be asked for its replication state: {reason}" if other.verdict == "unreachable" else reason
    if winner is None:
        return f"it is fit too, and {_describe_replication_lag(other)}"
    if other.trouble and not winner.trouble:
        return other.trouble
    is_lagging = other.verdict == "behind" and (
        winner.verdict == "ready" or (other.seconds_behind or 0) > (winner.seconds_behind or 0)
    )
    if is_lagging:
        return f"it {_describe_replication_lag(other)}"
    if other.unknown_to_proxies > winner.unknown_to_proxies:
        return f"fewer proxies list it than {winner.address}"
    pair = {each.address: versions[each.address] for each in (other, winner)}
    is_newer = bool(newer_version_warning(pair, other.address, other.version))
    if other.priority < winner.priority:
        return f"its priority is {other.priority}, below the {winner.priority} of {winner.address}"
    if is_newer:
        return f"its version {other.version} is newer than {winner.version} at {winner.address}"
    if len(other.differences) > len(winner.differences):
        return f"it differs from the source in {', '.join(other.differences)}"
    if other.missing > winner.missing and other.verdict == "behind":
        return f"it lacked more transactions than {winner.address} when both were last compared with the relay"
    return f"it is as fit as {winner.address} for promotion, but comes later in the list of candidates"
