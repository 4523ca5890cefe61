"""Compares candidates with the relay, to choose the next source.

`judge` and what it uses are plain functions. `Comparison` asks all candidates at the same time, and
changes nothing.
"""

import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal, TypeAlias, get_args
from uuid import uuid4

import trio

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB, Position
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import SourceConfig
from kingbus.relay.channel_log import ChannelLog
from kingbus.secrets import Secret
from kingbus.source.candidates import (
    Candidates,
    Identity,
    refuse_cut_off,
    seconds_to_wait,
    slow_login_hint,
)
from kingbus.source.connection import HEARTBEAT_SECONDS
from kingbus.source.examining import passing_server_id
from kingbus.source.facts import (
    SourceBehindError,
    SourceFacts,
    SourceUnreachableError,
    committing,
    misfit,
    warnings_of,
)
from kingbus.source.fitness import unfit_source
from kingbus.source.history import HistoryDiffersError, proof_of_loss
from kingbus.source.witnesses import find_stored
from kingbus.state.relay_state import RelayState

Verdict: TypeAlias = Literal["source", "ready", "behind", "unfit", "unreachable"]
"""`source`: the relay pulls from it; `ready`: could be used now; `behind`: once it has the rest;
`unfit`: not in its present state; `unreachable`: no answer."""
VERDICTS: Final[Sequence[Verdict]] = get_args(Verdict)

ASK_SECONDS_MAX: Final = 8.0
SEARCH_SECONDS_MAX: Final = 1.5
"""For the time of the first transaction that a candidate lacks."""
_ORIGINS_MAX: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared:
    """A candidate. Only the relay has `missing`, only the candidate has `extra`."""

    address: str
    verdict: Verdict
    reason: str = ""
    hint: str = ""
    version: str = ""
    server_uuid: str = ""
    is_replica: bool = False
    """Whether it replicates from this relay."""
    missing: GtidSet = field(default_factory=GtidSet)
    extra: GtidSet = field(default_factory=GtidSet)
    seconds_behind: int | None = None
    """From its end to the relay's, by the source's clock; None if unknown."""


# Plain functions --------------------------------------------------------------------------------


def lacking(facts: SourceFacts, executed: GtidSet) -> GtidSet:
    """What the relay has and a server lacks; in a MariaDB domain, all after the server's end."""
    left = executed.subtract(facts.gtid_executed)
    if facts.flavor != MARIADB:
        return left
    ends, found = Position.of(facts.gtid_executed), GtidSet()
    for key, tag, first, last in left.runs():
        end = ends.end_of(key)
        if last > end:
            found.add(key, tag, max(first, end + 1), last)
    return found


def never_received(facts: SourceFacts, executed: GtidSet) -> GtidSet:
    """What a source has and the relay lacks.

    MariaDB only reports the last number of each server. Numbers in between may belong to other
    servers, so only those after the last received one are missing.
    """
    left = facts.gtid_executed.subtract(executed)
    if facts.flavor != MARIADB:
        return left
    ends: dict[bytes, int] = {}
    for key, _, _, last in executed.runs():
        ends[key] = max(last, ends.get(key, 0))
    found = GtidSet()
    for key, tag, first, last in left.runs():
        if last > ends.get(key, 0):
            found.add(key, tag, first, last)
    return found


def judge(
    facts: SourceFacts,
    state: RelayState,
    *,
    refusal: str,
    is_replica: bool,
    had: GtidSet | None = None,
) -> Compared:
    """The result for a candidate that answered. `refusal`: why the receiver would not use it.

    `had` is what the relay had before it asked. What came since, even its source may seem to lack.
    """
    had = state.executed if had is None else had
    found = Compared(
        address=facts.address,
        verdict="ready",
        version=facts.version,
        server_uuid=facts.server_uuid,
        is_replica=is_replica,
        missing=lacking(facts, had).subtract(committing(facts, state.source)),
        extra=never_received(facts, state.executed),
    )
    if refusal:
        return replace(found, verdict="unfit", reason=refusal)
    differs = state.differing.against(facts.server_uuid.lower())
    error: KingbusError | None = None
    if differs is not None:
        error = HistoryDiffersError(differs)
    elif not state.is_empty:
        error = misfit(facts, had, known=state.source)
        if isinstance(error, SourceBehindError):
            lost = proof_of_loss(facts, had, state.source)
            error = error if lost is None else HistoryDiffersError(lost)
    if error is None:
        return replace(found, reason="; ".join(warnings_of(facts)), seconds_behind=0)
    if not isinstance(error, SourceBehindError):
        return replace(found, verdict="unfit", reason=str(error), hint=error.hint)
    if is_replica:
        return replace(found, verdict="behind", reason="it replicates from the relay")
    if facts.group is not None and facts.group.role:
        return replace(found, verdict="behind", reason="it lags behind its replication group")
    return replace(
        found,
        verdict="behind",
        reason="it does not replicate from the relay, which has what it lacks",
        hint="`kingbus replica sql` prints the statements that attach it.",
    )


def best_first(found: Iterable[Compared]) -> list[Compared]:
    """The present source, then those that could be used soonest."""
    return sorted(found, key=lambda each: (VERDICTS.index(each.verdict), each.missing.count()))


# Asking -----------------------------------------------------------------------------------------


class Comparison:
    """Asks candidates. `attached` returns the uuids of the cluster's replicas."""

    def __init__(
        self,
        *,
        candidates: Candidates,
        relay: ChannelLog,
        identity: Identity,
        attached: Callable[[], Collection[str]],
    ) -> None:
        self._candidates = candidates
        self._relay = relay
        self._identity = identity
        self._attached = attached

    async def compare(
        self, config: SourceConfig, password: str, addresses: Iterable[str], *, present: str
    ) -> list[Compared]:
        """Each server once, best first; `present` is the address that the relay pulls from."""
        found: dict[str, Compared] = {}
        had = self._relay.state.executed.copy()

        async def look(address: str) -> None:
            found[address] = await self._look(config, address, Secret(password), had)

        wanted = list(dict.fromkeys(addresses))
        seconds = seconds_to_wait(config, ASK_SECONDS_MAX)
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for address in wanted:
                    nursery.start_soon(look, address)
        once: dict[str, Compared] = {}
        for address in wanted:
            late = Compared(
                address=address,
                verdict="unreachable",
                reason=f"{address}: no answer within {seconds:.0f} s",
                hint=slow_login_hint(seconds),
            )
            each = found.get(address, late)
            if address == present and each.verdict == "ready":
                each = replace(each, verdict="source")
            once.setdefault(each.server_uuid or address, each)
        with trio.move_on_after(SEARCH_SECONDS_MAX):
            for name, each in once.items():
                if each.verdict == "behind":
                    once[name] = replace(each, seconds_behind=await self._behind(each.missing))
        return best_first(once.values())

    async def _look(
        self, config: SourceConfig, address: str, password: Secret, had: GtidSet
    ) -> Compared:
        try:
            connection = await self._candidates.connect(config, address, password)
            try:
                facts = await connection.ask(
                    replica_uuid=str(uuid4()), heartbeat_seconds=HEARTBEAT_SECONDS
                )
                await connection.register(
                    server_id=passing_server_id(), host=socket.gethostname(), port=0
                )
                refuse_cut_off(facts)
            finally:
                connection.close()
        except SourceUnreachableError as error:
            return Compared(
                address=address, verdict="unreachable", reason=str(error), hint=error.hint
            )
        except KingbusError as error:
            return Compared(address=address, verdict="unfit", reason=str(error), hint=error.hint)
        refusal = unfit_source(
            facts,
            own_id=self._identity.server_id_of(config),
            own_uuid=self._identity.server_uuid_of(config),
            mode=config.mode,
            flavor=config.flavor,
        )
        is_replica = facts.server_uuid.lower() in {uuid.lower() for uuid in self._attached()}
        return judge(facts, self._relay.state, refusal=refusal, is_replica=is_replica, had=had)

    async def _behind(self, missing: GtidSet) -> int | None:
        """Seconds from the first missing transaction to the last event of the relay."""
        firsts: dict[tuple[bytes, str], int] = {}
        for uuid, tag, first, _ in missing.runs():
            firsts[uuid, tag] = min(first, firsts.get((uuid, tag), first))
        times = []
        for (uuid, tag), first in list(firsts.items())[:_ORIGINS_MAX]:
            stored = await find_stored(self._relay, uuid, tag, first)
            if stored is not None:
                times.append(stored[0].written)
        return max(0, self._relay.state.last_event_time - min(times)) if times else None
