"""Derives problems from the reports of several members. This does no I/O.

* What members notice about each other, and the problems that follow for the noticed member.
* The members that run with other values than the rest, for keys that must agree.
* The replicas that still cannot log in, by their recent attempts at all nodes.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus.admin.api.schema import Data
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.membership.member import Member
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import escape_and_truncate, format_and_n_more_suffix
from kingbus.cluster.node.status import NodeStatus
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

_ERROR_CHARACTERS_MAX: Final = 300

REFUSED_LOGIN_WARNING_SECONDS: Final = 300.0
"""The minimum time for which the cluster's status warns about a replica's refused login. It spans several of the
replica's retries, which happen once a minute by default.
"""
REPLICA_LAST_SEEN_MARGIN_SECONDS: Final = 15.0
"""The time at which a replica was last seen can be up to this much later than its real disconnect.
This margin is allowed when deciding whether a refused login explains the replica's absence.
"""
ADDRESSES_IN_MESSAGE_MAX: Final = 5


class PeerNote(Data):
    """One member's observations of another."""

    error: str = ""
    """Why the connections for Raft cannot be opened."""
    stuck_seconds: float = 0.0
    clone_host: str = ""
    clone_keeps_running: bool = False


def note_peers(status: NodeStatus, now: float) -> dict[int, PeerNote]:
    """Return this node's observations by member id."""
    notes = {}
    for member_id, peer in status.peers.items():
        if (facts := peer.facts) is not None:
            clone = facts.clone if facts.clone is not None and facts.clone.is_recent(now) else None
            notes[member_id] = PeerNote(
                error=escape_and_truncate(facts.last_error, _ERROR_CHARACTERS_MAX),
                stuck_seconds=peer.stuck_seconds,
                clone_host=clone.host if clone else "",
                clone_keeps_running=clone is not None and clone.keeps_running(now),
            )
    return notes


def find_clone(member: Member, notes: Mapping[int, Mapping[int, PeerNote]]) -> Iterator[Problem]:
    """Yield a problem if anybody has seen a second process as `member`. `notes` are by the id of their author."""
    seen = [each[member.id] for each in notes.values() if member.id in each and each[member.id].clone_host]
    if not seen:
        return
    name, url = member.name, ", ".join(member.peer_urls)
    hosts = " and ".join(sorted({each.clone_host for each in seen}))
    if any(each.clone_keeps_running for each in seen):
        yield Problem(
            code=ProblemCode.MEMBER_CLONED,
            text=f"two processes claim to be {name}, and the members do not all reach the same one at {url}; "
            f"they refuse the one that connects from {hosts}",
            action=f"stop kingbus on the clone of {name}'s machine, and let {url} lead every member to the original",
        )
    else:
        yield Problem(
            code=ProblemCode.MEMBER_CLONED,
            text=f"two processes claimed to be {name}: a clone that connected from {hosts} was refused, "
            f"and the one at {url} stays the member",
            is_only_warning=True,
        )


def find_standstill(
    member: Member, notes: Mapping[int, Mapping[int, PeerNote]], *, leader: Member | None
) -> Iterator[Problem]:
    """Yield a problem if the leader finds `member` stuck, with the connection's error if either of them has one."""
    if leader is None or not (note := notes.get(leader.id, {}).get(member.id)) or not note.stuck_seconds:
        return
    text = f"it runs, but has made no progress for {format_duration_rounded_down(int(note.stuck_seconds))}"
    back = notes.get(member.id, {}).get(leader.id, PeerNote())
    action = ""
    if back.error or note.error:
        there, here = ", ".join(leader.peer_urls), ", ".join(member.peer_urls)
        reasons = [f"it has no connection to the leader {leader.name}: {back.error}"] if back.error else []
        reasons += [f"the leader has no connection to it: {note.error}"] if note.error else []
        text += f": {'; '.join(reasons)}"
        action = f"repair the network, so that {member.name} reaches {there}, and {leader.name} reaches {here}"
    yield Problem(code=ProblemCode.MEMBER_STUCK, text=text, action=action)


def find_differing_keys(digests: Mapping[str, Mapping[str, str]]) -> dict[str, Problem]:
    """Return a problem for each member that differs from the largest group, by the members' names.

    `digests` has each member's digests by key. A key that a member does not report is unknown there.
    """
    groups: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for name, own in sorted(digests.items()):
        for key, digest in own.items():
            groups[key][digest].append(name)
    differing: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for key, by_digest in sorted(groups.items()):
        largest, *others = sorted(by_digest.values(), key=len, reverse=True)
        for name in (name for group in others for name in group):
            differing[name][", ".join(largest)].append(key)
    return {name: _build_problem(keys_by_group) for name, keys_by_group in differing.items()}


def _build_problem(keys_by_group: Mapping[str, list[str]]) -> Problem:
    differences = ", and ".join(f"from that of {names} in {', '.join(keys)}" for names, keys in keys_by_group.items())
    keys = ", ".join(key for some in keys_by_group.values() for key in some)
    return Problem(
        code=ProblemCode.SETTINGS_DIFFER,
        text=f"its configuration differs {differences}",
        action=f"set {keys} alike at every member, and restart the changed members one at a time",
    )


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
