"""Pure code that decides which refused logins of replicas still matter, from the attempts at all
members.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kingbus.problems import Problem
from kingbus.replicas.attempts import Attempt
from kingbus.state.retention import ReplicaRetentionNeed
from kingbus.texts import and_more_suffix

REFUSAL_RELEVANT_SECONDS: Final = 300.0
"""A replica's refused login is reported for at least this long. By default a replica retries once a
minute.
"""
LAST_SEEN_TOLERANCE_SECONDS: Final = 15.0
"""A tolerance for the time at which a replica was last seen, which may be up to this much later
than its real disconnect.
"""
ADDRESSES_IN_MESSAGE_MAX: Final = 5


def refused_login_problems(
    attempts: Mapping[str, Sequence[Attempt]],
    away: Sequence[ReplicaRetentionNeed],
    *,
    has_replicas: bool,
) -> dict[str, Problem]:
    """Return a problem for each member that refuses replicas' logins. `attempts` is keyed by member
    too.

    A refusal is resolved once a replica from that address attaches to any member. MySQL 9 gives up
    after ten attempts, so an old refusal counts as long as it explains why a replica is `away`.
    """
    attached_ago: dict[str, float] = {}
    for at_member in attempts.values():
        for address, ago, is_refused in at_member:
            if not is_refused:
                attached_ago[address] = min(ago, attached_ago.get(address, ago))
    longest_last = sorted(away, key=lambda each: each.seen_seconds_ago)
    away_for = {each.host: each.seen_seconds_ago for each in longest_last}
    # If no replica is connected, let any absent replica explain a refused login, because a replica
    # with a `report_host` is not known by its IP address.
    any_away_for = 0.0 if has_replicas else max(away_for.values(), default=0.0)

    def matters(attempt: Attempt) -> bool:
        address, ago, is_refused = attempt
        if not is_refused or attached_ago.get(address, ago) < ago:
            return False
        return ago < max(
            REFUSAL_RELEVANT_SECONDS,
            away_for.get(address, any_away_for) + LAST_SEEN_TOLERANCE_SECONDS,
        )

    return {
        name: Problem(code="replicas-login", text=_refused_logins_message(refused))
        for name, at_member in attempts.items()
        if (refused := sorted(each.address for each in at_member if matters(each)))
    }


def _refused_logins_message(addresses: Sequence[str]) -> str:
    more = and_more_suffix(len(addresses) - ADDRESSES_IN_MESSAGE_MAX)
    return f"replicas cannot log in from {', '.join(addresses[:ADDRESSES_IN_MESSAGE_MAX])}{more}"
