"""The facts for the journal: the present state of members, sources, files and replicas. Pure."""

from collections.abc import Container, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from kingbus.admin import replies
from kingbus.admin.journal.news import LEADER, MEMBER, PURGE, REPLICA, SOURCE, WARNING, Fact
from kingbus.admin.urgent import ReplicaNames
from kingbus.membership.cluster import Cluster
from kingbus.node.status import NodeStatus
from kingbus.state.relay_state import RelayState

if TYPE_CHECKING:
    from kingbus.relay.purger import SeenReplica
    from kingbus.source.receiver import ReceiverStatus

AWAY_SECONDS: Final = 15.0
"""Longer than the 5 s between the members' reports of attached replicas."""


def leader(cluster: Cluster, status: NodeStatus) -> Iterator[Fact]:
    """The leader, which is this node."""
    own = cluster.get(status.member_id)
    if own is not None:
        text = f"{own.name} leads in term {status.term}"
        state = f"{own.name}, term {status.term}"
        yield Fact(kind=LEADER, subject="", state=state, text=text, usual=False)


def members(cluster: Cluster, status: NodeStatus, announced: Container[int]) -> Iterator[Fact]:
    """Which members the leader sees as up. One that was added is not down before it has come:
    those that have taken part are `announced`.
    """
    for member in cluster:
        is_up = member.id in status.up
        is_awaited = member.learner and not is_up and member.id not in announced
        yield Fact(
            kind=MEMBER,
            subject=member.name,
            state="" if is_awaited else "up" if is_up else "down",
            text=f"{member.name} is {'up' if is_up else 'down'}",
            usual=is_up,
        )


def source(channel: str, state: RelayState, receiver: "ReceiverStatus") -> Iterator[Fact]:
    """Whether the relay pulls from a channel's source."""
    if state.source_config is None or not state.source_config.addresses:
        return
    if receiver.status == "running":
        found, text = f"running, {receiver.address}", f"pulling from {receiver.address}"
    elif receiver.status == "stopped":
        # A new leader's receiver is stopped for a moment, though nobody stopped it.
        found, text = "" if state.source_config.started else "stopped", "the receiver is stopped"
    elif receiver.error:
        # Most errors begin with the address.
        reason = receiver.error.removeprefix(f"{receiver.address}: ")
        found, text = "error", f"{receiver.address}: {reason}".removeprefix(": ")
    else:
        found, text = "", ""
    text = _of(channel) + text
    yield Fact(kind=SOURCE, subject=channel, state=found, text=text, usual=found != "error")


def purged(channel: str, state: RelayState) -> Iterator[Fact]:
    """The first file of a channel."""
    if state.files:
        first = state.files[0].served_name
        text = f"{_of(channel)}binlog files before {first} were purged"
        yield Fact(kind=PURGE, subject=channel, state=first, text=text)


def _of(channel: str) -> str:
    return f"channel {channel}: " if channel else ""


def replicas(seen: Sequence["SeenReplica"], names: dict[int, str]) -> Iterator[Fact]:
    """The replicas of all channels; `names` are those of the channels by number."""
    shown = ReplicaNames({"host": each.need.host, "uuid": each.need.replica} for each in seen)
    for replica in seen:
        need = replica.need
        channel = names.get(need.channel)
        if channel is None:
            continue
        name = shown.of({"host": need.host, "uuid": need.replica, "channel": channel})
        if need.refusal and not replica.is_cut_off:
            state, more = "refused", " with error 1236"
        elif replica.is_cut_off:
            state, more = "cut off", ": a file that it needs was purged"
        else:
            state, more = ("away" if need.seen_seconds_ago > AWAY_SECONDS else "attached"), ""
        yield Fact(
            kind=REPLICA,
            subject=f"{need.replica} {channel}".rstrip(),
            name=name,
            state=state,
            text=f"replica {name} is {state}{more}",
            usual=not replica.is_cut_off and not need.refusal,
        )


def warnings(told: Sequence[replies.MemberStatusData]) -> tuple[list[Fact], set[str]]:
    """The warnings of all members, and the members that did not answer."""
    found = [
        Fact(
            kind=WARNING,
            subject=member.name,
            state="on",
            text=f"{member.name}: {text}",
            usual=False,
        )
        for member in told
        for text in member.warnings
    ]
    return found, {member.name for member in told if member.problem is not None}
