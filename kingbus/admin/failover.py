"""Failover to another source, and accepting a gap: the operator's choices when a source is lost.

Owns the order of the steps, which makes them safe. Everything is compared before anything changes.
While the receiver is held, nothing more arrives from the old source, so the new one can be checked
for completeness. Must not know how a source is queried.

At every step the log has a source to pull from, the old one or the new one; the hold exists only in
this process. If this leader dies in between, the next one continues to pull.
"""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from kingbus.admin.errors import (
    BadRequestError,
    ConflictError,
    SourceRefusedError,
    UnavailableError,
)
from kingbus.binlog.gtid import GtidSet
from kingbus.log import get_logger
from kingbus.pb.command_pb2 import AcceptGap, Command, HistoryDiffers, SourceConfig
from kingbus.relay.channel_log import ChannelLog
from kingbus.source.candidates import SourceCheckError
from kingbus.source.comparing import never_received
from kingbus.source.facts import POSITION, SourceFacts, purged_gap
from kingbus.source.following import better_members, fixed_role
from kingbus.source.group import OUTSIDE, candidates_of
from kingbus.source.history import HistoryDiffersError, gap_behind, lost_in
from kingbus.source.receiver import Receiver
from kingbus.state.command import KEPT_FILES_VERSION
from kingbus.state.contents import copy_of

_log = get_logger("admin")

CHECK_SECONDS_MAX: Final = 5.0
WAIT_SECONDS_MAX: Final = 5.0
"""How long the receiver is held until the new source has everything that the relay has. Both limits
together must be shorter than the time that another member waits for the leader's answer."""
LOOK_BACK_SECONDS_MAX: Final = 2.0
HALT_SECONDS_MAX: Final = 2.0
"""The limit until the receiver has closed its connection to a source."""
TAKE_SECONDS_MAX: Final = 5.0
"""How long the answer waits for the first session with the new source."""
ANSWER_SECONDS_MAX: Final = 18.0
"""It does not wait beyond this time after the request, because the member that asked gives up."""
_POLL_SECONDS: Final = 0.3
_TAKEN_POLL_SECONDS: Final = 0.02


class SourceFailover:
    """Both operations for one channel. `propose` returns when the command is applied here."""

    def __init__(
        self,
        *,
        relay: ChannelLog,
        receiver: Receiver,
        propose: Callable[[Command], Awaitable[None]],
    ) -> None:
        self._relay = relay
        self._receiver = receiver
        self._propose = propose

    # -- another source ---------------------------------------------------------------------

    async def fail_over(
        self, stored: SourceConfig, password: str, *, present: str, to: str
    ) -> tuple[str, list[str]]:
        """Pull from `to`; if empty, from the candidate after `present`.

        Returns the new address, and notes about what the operator still has to do. The other
        candidates stay, after the new one. If the new source refuses, or lacks transactions of the
        relay and does not get them soon, nothing changes: SourceRefusedError names the set.
        """
        if stored.mode == POSITION:
            raise ConflictError(
                "without GTIDs it is unknown where to continue at another server",
                hint="start again with an empty relay",
            )
        answer_at = trio.current_time() + ANSWER_SECONDS_MAX
        known = candidates_of(stored, self._relay.state.source)
        is_refused = self._receiver.status().status in {"connecting", "error"}
        address = _chosen(known, present or stored.addresses[0], to, is_refused=is_refused)
        wanted = with_addresses(stored, [address, *(a for a in stored.addresses if a != address)])
        wanted.started = True
        alone = with_addresses(stored, [address])
        await self._check(alone, password, may_lag=True)
        with self._receiver.held():
            mark = await self._wait_for_receiver(stored)
            facts = await self._wait_until_fit(alone, password)
            _refuse_other_role(stored, facts)
            if self._relay.state.source_config is not mark:
                # Another member was the leader meanwhile, and its settings may have been changed.
                raise ConflictError("the source's settings were changed meanwhile")
            await self._propose(Command(source_config=wanted))
            self._receiver.take_first()
        _log.warning("source failover", source=address, before=present)
        notes = _promotion(address, facts)
        if present and present != address:
            notes += await self._only_in_old_source(with_addresses(stored, [present]), password)
        return address, notes + await self._wait_until_taken(address, answer_at)

    async def _wait_until_taken(self, address: str, answer_at: float) -> list[str]:
        """Wait until the log has a session with this source; returns a note if it has none.

        Until then only this process knows the choice, and another leader would return to the former
        source.
        """
        with trio.move_on_at(min(answer_at, trio.current_time() + TAKE_SECONDS_MAX)):
            while True:
                source = self._relay.state.source
                if source is not None and source.source_address == address:
                    return []
                await trio.sleep(_TAKEN_POLL_SECONDS)
        note = (
            f"no session with {address} has begun yet. If the relay pulls from another source"
            f" later, repeat the failover with --to {address}"
        )
        return [note]

    async def _only_in_old_source(self, old: SourceConfig, password: str) -> list[str]:
        """The transactions that only the old source has, if it can still be queried."""
        facts: SourceFacts | None = None
        with trio.move_on_after(LOOK_BACK_SECONDS_MAX), contextlib.suppress(SourceCheckError):
            facts = await self._receiver.ask_facts(old, password)
        if facts is None:
            return []
        left = never_received(facts, self._relay.state.executed)
        if not left:
            return []
        return [f"{facts.address} has transactions that the relay never received: {left}"]

    async def _check(
        self, alone: SourceConfig, password: str, *, may_lag: bool
    ) -> SourceFacts | None:
        """The source's facts; None if it lacks transactions of the relay, and that is allowed."""
        try:
            with trio.fail_after(CHECK_SECONDS_MAX):
                return await self._receiver.check_source(alone, password)
        except SourceCheckError as error:
            if may_lag and error.is_behind:
                return None
            raise SourceRefusedError(str(error), hint=error.hint) from error
        except trio.TooSlowError:
            raise SourceRefusedError(
                f"{alone.addresses[0]} did not answer within {CHECK_SECONDS_MAX:.0f} s",
                hint=(
                    "A failover cannot wait longer, whatever source.connect-timeout says. If its "
                    "logins take long, promote it once it has caught up, and: kingbus source stop, "
                    f"kingbus source set --addr {alone.addresses[0]}, kingbus source start"
                ),
            ) from None

    async def _wait_for_receiver(self, stored: SourceConfig) -> SourceConfig | None:
        """Wait until everything that the held receiver proposed is applied; returns the present
        configuration.

        The configuration is proposed again, unchanged: in the log it follows everything that was
        pending.
        """
        try:
            with trio.fail_after(HALT_SECONDS_MAX):
                await self._receiver.halted()
        except trio.TooSlowError:
            raise UnavailableError(
                f"the receiver did not stop within {HALT_SECONDS_MAX:.0f} s",
                hint="repeating is safe",
            ) from None
        if stored.started:
            await self._propose(Command(source_config=stored))
        return self._relay.state.source_config

    async def _wait_until_fit(self, alone: SourceConfig, password: str) -> SourceFacts:
        """Wait until the source has everything in the relay, which receives nothing more."""
        give_up_at = trio.current_time() + WAIT_SECONDS_MAX
        while True:
            is_late = trio.current_time() >= give_up_at
            facts = await self._check(alone, password, may_lag=not is_late)
            if facts is not None:
                return facts
            await trio.sleep(_POLL_SECONDS)

    # -- a gap ------------------------------------------------------------------------------

    def _told_against(self, gtids: GtidSet, *, running: str) -> HistoryDiffers | None:
        """What the present source lost; else `gtids`, if a server that is to replace it lacks them.

        That one may not be stored yet: a failover to it is refused until this is accepted.
        """
        source, differing = self._relay.state.source, self._relay.state.differing
        differs = differing.against(source.source_uuid) if source is not None else None
        if differs is not None or running:
            return differs
        return next((each for each in differing.records() if lost_in(each) == gtids), None)

    async def _keep_theirs(
        self, differs: HistoryDiffers, stored: SourceConfig, password: str, gtids: GtidSet
    ) -> None:
        """Continue with a source that lost `gtids`, which must be exactly the reported set.

        What it has written after everything that the relay served becomes a gap. So a replica with
        the lost transactions is refused, and one that was rebuilt is accepted.
        """
        address, lost = differs.source_address, lost_in(differs)
        if not lost:
            raise ConflictError(differs.reason, hint=HistoryDiffersError(differs).hint)
        if gtids != lost:
            raise ConflictError(
                f"what {address} lost is {lost}, and not {gtids}", hint="accept exactly that set"
            )
        try:
            facts = await self._receiver.ask_facts(with_addresses(stored, [address]), password)
        except SourceCheckError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error
        if facts.server_uuid.lower() != differs.source_uuid:
            raise ConflictError(f"{address} is another server now", hint="kingbus source start")
        gap = gap_behind(facts, self._relay.state.executed)
        if not gap:
            raise ConflictError(
                f"{address} has not written more than the relay has yet, so a replica with the "
                "lost transactions could not be distinguished from a rebuilt one",
                hint="repeat this once the source has written more",
            )
        await self._propose(Command(accept_gap=AcceptGap(gtids=gap.encode())))
        if self._relay.state.differing.against(differs.source_uuid) is not None:
            settled = HistoryDiffers(source_uuid=differs.source_uuid, settled=True)
            await self._propose(Command(history_differs=settled))
        _log.warning("lost transactions were accepted", lost=str(lost), source=address)
        if stored.started:
            await self._propose(Command(source_config=stored))

    async def accept_gap(
        self, stored: SourceConfig, password: str, gtids: GtidSet, *, running: str = ""
    ) -> None:
        """Continue without exactly this set, which the source has purged and the relay lacks.

        Raises ConflictError for any other set, because transactions that the source still has would
        be lost. So would those that another candidate has, if the relay is pulling from it
        (`running`). If the present source's history differs from the stored one, the set is what
        that source lost.
        """
        if stored.mode == POSITION:
            raise ConflictError("accepting a gap is not available yet for a source without GTIDs")
        differs = self._told_against(gtids, running=running)
        if differs is not None:
            await self._keep_theirs(differs, stored, password, gtids)
            return
        try:
            facts = await self._receiver.ask_facts(stored, password)
        except SourceCheckError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error
        state = self._relay.state
        if state.is_empty:
            raise ConflictError(
                "the relay is empty and has no gap", hint="choose where it starts: --start-from"
            )
        missing = purged_gap(facts, state.executed)
        if not missing:
            raise ConflictError(f"{facts.address} has purged nothing that the relay lacks")
        if running:
            raise ConflictError(
                f"the relay pulls from {running}, where nothing is missing",
                hint="wait, or stop it first: kingbus source stop",
            )
        wanted = gtids.subtract(state.executed)
        if wanted != missing:
            raise ConflictError(
                f"the gap at {facts.address} is {missing}, and not {wanted or 'empty'}",
                hint="accept exactly that set, or pull from a source that still has it",
            )
        keeps = state.lowest_version(state.members) >= KEPT_FILES_VERSION
        await self._propose(
            Command(accept_gap=AcceptGap(gtids=missing.encode(), keeps_files=keeps))
        )
        _log.warning("a gap was accepted", gtids=str(missing), source=facts.address)
        if stored.started:
            # The receiver waits for an operator, who has now said to try again.
            await self._propose(Command(source_config=stored))


def _chosen(addresses: list[str], present: str, to: str, *, is_refused: bool) -> str:
    """The address to take. `is_refused`: the receiver does not pull from the present one."""
    if to:
        if to == present and to == addresses[0] and not is_refused:
            raise ConflictError(f"the cluster already pulls from {to}")
        return to
    found = next_candidate(addresses, present)
    if not found:
        raise BadRequestError("no other candidate is stored", hint="name one: --to HOST:PORT")
    return found


def next_candidate(addresses: list[str], present: str) -> str:
    """The candidate after the present one; "" if there is no other."""
    others = [each for each in addresses if each != present]
    behind = addresses[addresses.index(present) + 1 :] if present in addresses else []
    return (behind or others or [""])[0]


def with_addresses(config: SourceConfig, addresses: list[str]) -> SourceConfig:
    """The configuration with these candidates."""
    copy = copy_of(config)
    del copy.addresses[:]
    copy.addresses.extend(addresses)
    return copy


def _refuse_other_role(stored: SourceConfig, facts: SourceFacts) -> None:
    """Raise ConflictError for a member of a group that the receiver would leave again."""
    role = fixed_role(stored)
    better = better_members(facts.group, role, stored)
    if better:
        raise ConflictError(
            f"{facts.address} is not a {role} of its replication group, as {better[0]} is",
            hint="to allow that, stop the receiver and run: kingbus source set --follow any",
        )


def _promotion(address: str, facts: SourceFacts) -> list[str]:
    """How to make a server a source, if it does not look like one."""
    if facts.group is not None and facts.group.is_outside:
        return [f"{address}: {OUTSIDE}. The relay follows it alone from now on"]
    if not facts.read_only or (facts.group is not None and facts.group.members):
        return []
    note = (
        f"{address} is read-only. Promote it, unless that is in progress: STOP REPLICA; RESET "
        "REPLICA ALL; SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF"
    )
    return [note]
