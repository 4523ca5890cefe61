"""Pure code that turns the recent login attempts of replicas at all nodes into warnings about replicas that still
cannot log in.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import format_and_n_more_suffix
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

REFUSED_LOGIN_WARNING_SECONDS: Final = 300.0
"""The minimum time for which the cluster's status warns about a replica's refused login. It spans several of the
replica's retries, which happen once a minute by default.
"""
REPLICA_LAST_SEEN_MARGIN_SECONDS: Final = 15.0
"""The time at which a replica was last seen can be up to this much later than its real disconnect.
This margin is allowed when deciding whether a refused login explains the replica's absence.
"""
ADDRESSES_IN_MESSAGE_MAX: Final = 5


def refused_login_problems(
    attempts: Mapping[str, Sequence[ReplicaAttachAttempt]],
    away: Sequence[OldestBinlogNeededByReplica],
    *,
    has_replicas: bool,
) -> dict[str, Problem]:
    """Return a problem for each node that has refused replicas' logins, keyed by node name like `attempts`.

    A refusal no longer counts once a replica from that address has connected to any node. An old refusal keeps counting
    while it explains why a replica in `away` is disconnected, because MySQL 9 stops retrying after ten attempts.
    """
    attached_ago: dict[str, float] = {}
    for at_member in attempts.values():
        for address, ago, is_refused in at_member:
            if not is_refused:
                attached_ago[address] = min(ago, attached_ago.get(address, ago))
    longest_last = sorted(away, key=lambda each: each.seen_seconds_ago)
    away_for = {each.host: each.seen_seconds_ago for each in longest_last}
    # A replica that sets `report_host` is recorded under that name, so it cannot be matched to the IP address of a
    # refused login. If no replica at all is connected, assume that any disconnected replica may be the refused one.
    any_away_for = 0.0 if has_replicas else max(away_for.values(), default=0.0)

    def matters(attempt: ReplicaAttachAttempt) -> bool:
        address, ago, is_refused = attempt
        if not is_refused or attached_ago.get(address, ago) < ago:
            return False
        return ago < max(
            REFUSED_LOGIN_WARNING_SECONDS, away_for.get(address, any_away_for) + REPLICA_LAST_SEEN_MARGIN_SECONDS
        )

    return {
        name: Problem(code=ProblemCode.REPLICAS_LOGIN, text=_refused_logins_message(refused))
        for name, at_member in attempts.items()
        if (refused := sorted(each.address for each in at_member if matters(each)))
    }


def _refused_logins_message(addresses: Sequence[str]) -> str:
    more = format_and_n_more_suffix(len(addresses) - ADDRESSES_IN_MESSAGE_MAX)
    return f"replicas cannot log in from {', '.join(addresses[:ADDRESSES_IN_MESSAGE_MAX])}{more}"
