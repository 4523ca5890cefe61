"""What members notice about each other, and the problems that follow for the noticed member. This does no I/O."""

from collections.abc import Iterator, Mapping
from typing import Final

from kingbus.admin.api.schema import Data
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.membership.member import Member
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.node.status import NodeStatus

_ERROR_CHARACTERS_MAX: Final = 300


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
