"""The status of the whole cluster: every member's report about itself and its replicas.

The node that receives the request calls all others. Members that do not answer in time are listed
with the reason and what is known about them. No leader is needed.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio
from pydantic import ValidationError

from kingbus.addresses import Address
from kingbus.admin import replies, schema, views
from kingbus.admin.channel import Channel
from kingbus.admin.refused_replicas import refusal_warnings
from kingbus.admin.urgent import ENDED, NOT_ARCHIVED
from kingbus.errors import KingbusError
from kingbus.node.node import Node
from kingbus.relay.attempts import Attempt, latest
from kingbus.texts import plain
from kingbus.transport.transport import Transport

if TYPE_CHECKING:
    from kingbus.relay.purger import SeenReplica
    from kingbus.replicas.connections import ReplicaFacts

CALL_METHOD: Final = "status"
END_METHOD: Final = "ended"
END_SECONDS_MAX: Final = 2.0
"""How long a member that ends by an error tries to tell the others why."""
END_CHARACTERS_MAX: Final = 500
BACK_SECONDS: Final = 5.0
"""A member that is heard so long after its end was back since."""
CALL_SECONDS_MAX: Final = 2.0
CLOCK_SECONDS_MAX: Final = 5.0
"""The tolerated difference of clocks, which certificates and ages of files depend on."""
ANSWER_BYTES_MAX: Final = 1_000_000
"""A call has at most 1 MiB, which is enough for about 2000 replicas."""


class MemberAnswer(replies.Data):
    """A member's report about itself. `started` is in seconds since 1970; `left_out` replicas did
    not fit the report. Earlier versions do not report `applied`.
    """

    started: float
    version: str
    applied: int | None = None
    warnings: list[str]
    replicas: list[replies.AttachedReplicaData]
    left_out: int = 0
    measures: replies.MeasuresData | None = None
    attempts: Sequence[Attempt] = ()


class ClusterStatus:
    """Collects the status. `channels` returns all that this node serves, by name, `warnings` what
    an operator should know, `seen` the replicas that were seen on any member, `measures` the
    measurements of this node's machine, `attempts` those of replicas to attach here.
    """

    def __init__(
        self,
        *,
        version: str,
        node: Node,
        transport: Transport,
        channels: Callable[[], Mapping[str, Channel]],
        warnings: Callable[[], Iterable[str]],
        seen: Callable[[], Sequence["SeenReplica"]],
        measures: Callable[[], replies.MeasuresData | None],
        attempts: Callable[[], Iterable[Attempt]],
    ) -> None:
        self._version = version
        self._node = node
        self._transport = transport
        self._channels = channels
        self._warnings = warnings
        self._seen = seen
        self._measures = measures
        self._attempts = attempts
        self._started = time.time()
        self._ends: dict[int, tuple[float, str]] = {}
        """When members told why they end, and what."""

    async def handle_call(self, _caller: int, _body: bytes) -> bytes:
        """Answer another member."""
        return await trio.to_thread.run_sync(_encoded, await self._own())

    async def handle_end(self, caller: int, body: bytes) -> bytes:
        """Keep in mind why a member ends: later it cannot say so itself."""
        reason = plain(body.decode(errors="replace"), END_CHARACTERS_MAX)
        self._ends[caller] = trio.current_time(), reason
        return b""

    def _end_of(self, member_id: int) -> str:
        """Why a member that does not answer has ended; empty if it did not say."""
        ended_at, reason = self._ends.get(member_id, (0.0, ""))
        peer = self._node.status().peers.get(member_id)
        heard_at = peer.facts.last_contact if peer is not None and peer.facts is not None else None
        was_back = heard_at is not None and heard_at > ended_at + BACK_SECONDS
        return f"{ENDED}: {reason}" if reason and not was_back else ""

    async def _own(self) -> MemberAnswer:
        channels = self._channels()
        attached = [
            (name, each)
            for name, channel in channels.items()
            for each in channel.listener.replicas()
        ]
        told = MemberAnswer(
            started=self._started,
            version=self._version,
            applied=self._node.status().applied,
            warnings=[*self._warnings(), *_archive_warnings(channels[""])],
            replicas=[],
            measures=self._measures(),
            attempts=latest(self._attempts()),
        )
        replicas = await trio.to_thread.run_sync(_attached, attached)
        return told.model_copy(update={"replicas": replicas})

    async def ask(self) -> replies.ClusterStatusData:
        """Ask all members at once."""
        own = self._node.status().member_id
        answers: dict[int, MemberAnswer | str] = {own: await self._own()}

        async def ask(member_id: int) -> None:
            answers[member_id] = await self._answer_of(member_id)

        async with trio.open_nursery() as nursery:
            for member in self._node.cluster:
                if member.id != own:
                    nursery.start_soon(ask, member.id)
        names = {each.relay.state.channel: name for name, each in self._channels().items()}
        seen = [
            (each, names[each.need.channel]) for each in self._seen() if each.need.channel in names
        ]
        members = self._members(answers)
        named = {
            member.name: each
            for member in self._node.cluster
            for each in (answers.get(member.id),)
            if isinstance(each, MemberAnswer)
        }
        return await trio.to_thread.run_sync(_together, members, named, seen, time.time())

    async def replica_addresses(self, channel: str) -> list[str]:
        """The addresses that all members' replicas of a channel report."""
        found = set()
        for each in (await self.ask()).replicas:
            if each.channel == channel and each.port:
                address = str(Address(host=each.host, port=each.port))
                with contextlib.suppress(ValueError):  # clients may report anything
                    found.add(str(Address.parse(address)))
        return sorted(found)[: schema.REPLICAS_MAX]

    async def _answer_of(self, member_id: int) -> "MemberAnswer | str":
        """A member's report, or why there is none."""
        try:
            reply = await self._transport.call(
                member_id, CALL_METHOD, timeout=CALL_SECONDS_MAX, repeatable=True
            )
        except KingbusError as error:
            return self._end_of(member_id) or str(error)
        if reply.status == 404:
            told = "an earlier version runs there, which does not report its replicas"
            return MemberAnswer(started=0, version="", warnings=[told], replicas=[])
        if reply.status != 200:
            return reply.message
        try:
            return await trio.to_thread.run_sync(MemberAnswer.model_validate_json, reply.body)
        except ValidationError:
            return "its answer is malformed"

    def _members(
        self, answers: Mapping[int, "MemberAnswer | str"]
    ) -> list[replies.MemberStatusData]:
        status, steady, now = self._node.status(), trio.current_time(), time.time()
        state = self._channels()[""].relay.state
        servers, announced = state.servers, state.members
        found = []
        for member in sorted(self._node.cluster, key=lambda each: each.name):
            answer = answers.get(member.id, "it has just joined")
            told = answer if isinstance(answer, MemberAnswer) else None
            peer, server = status.peers.get(member.id), servers.get(member.id)
            facts = peer.facts if peer is not None else None
            contact = facts.last_contact if facts is not None else None
            heard = None if contact is None else now - (steady - contact)
            role = "learner" if member.learner else "voter"
            attributes = announced.get(member.id)
            found.append(
                replies.MemberStatusData(
                    id=schema.member_id_text(member.id),
                    name=member.name,
                    role="leader" if member.id == status.leader_id else role,
                    is_up=told is not None or member.id in status.up,
                    since=schema.time_text(heard if told is None else told.started),
                    problem=answer if isinstance(answer, str) else None,
                    version=(told.version or None) if told is not None else None,
                    log_version=(attributes.command_version or None) if attributes else None,
                    applied_index=None if told is None else told.applied,
                    listener=server.address if server is not None and server.started else None,
                    warnings=[
                        *([] if told is None else told.warnings),
                        *_clock_warnings(facts.clock_difference_seconds if facts else None),
                    ],
                    replicas_left_out=0 if told is None else told.left_out,
                    measures=None if told is None else told.measures,
                )
            )
        return found


def _clock_warnings(difference: float | None) -> Iterator[str]:
    """Warnings about a peer's clock. `difference` to this node's clock is in seconds."""
    if difference is not None and abs(difference) >= CLOCK_SECONDS_MAX:
        way = "ahead of" if difference > 0 else "behind"
        yield f"its clock is {abs(difference):.0f} s {way} that of the node asked"


def _archive_warnings(channel: Channel) -> Iterator[str]:
    """Warnings of the member that writes the archive."""
    status = channel.archive.status() if channel.archive is not None else None
    if status is not None and status.error:
        behind = f", {status.files_behind} files behind" if status.files_behind else ""
        yield f"{NOT_ARCHIVED}{behind}: {status.error}"


def _attached(
    replicas: "Sequence[tuple[str, ReplicaFacts]]",
) -> list[replies.AttachedReplicaData]:
    """The replicas, given with the names of their channels."""
    return [
        replies.AttachedReplicaData(
            **dict(views.replica_data(each)), channel=channel, seen_as=each.seen_as
        )
        for channel, each in replicas
    ]


def _encoded(answer: MemberAnswer) -> bytes:
    """The report as JSON, without the last replicas if they do not all fit."""
    data = answer.model_dump_json().encode()
    while len(data) > ANSWER_BYTES_MAX and answer.replicas:
        kept = len(answer.replicas) * ANSWER_BYTES_MAX // len(data) * 9 // 10
        left_out = answer.left_out + len(answer.replicas) - kept
        answer = answer.model_copy(
            update={"replicas": answer.replicas[:kept], "left_out": left_out}
        )
        data = answer.model_dump_json().encode()
    return data


def _together(
    members: list[replies.MemberStatusData],
    answers: Mapping[str, MemberAnswer],
    known: "Sequence[tuple[SeenReplica, str]]",
    now: float,
) -> replies.ClusterStatusData:
    """The replicas of all members, and those that were seen earlier but are not attached now.

    `known` has all of them with the names of their channels.
    """
    seen = [views.seen_replica(each, channel, now) for each, channel in known]
    left = {(each.channel, each.uuid): each.seconds_until_cut_off for each in seen}
    replicas = [
        replies.ClusterReplicaData(
            **each.model_dump(exclude={"seen_as"}),
            node=name,
            seconds_until_cut_off=left.get((each.channel, each.seen_as)),
        )
        for name, answer in answers.items()
        for each in answer.replicas
    ]
    attached = {
        (each.channel, each.seen_as) for answer in answers.values() for each in answer.replicas
    }
    refusals = refusal_warnings(
        {name: answer.attempts for name, answer in answers.items()},
        [each.need for each, channel in known if (channel, each.need.replica) not in attached],
        has_replicas=bool(replicas),
    )
    for member in members:
        if member.name in refusals:
            member.warnings.append(refusals[member.name])
    return replies.ClusterStatusData(
        members=members,
        replicas=replicas,
        away=[each for each in seen if (each.channel, each.uuid) not in attached],
    )
