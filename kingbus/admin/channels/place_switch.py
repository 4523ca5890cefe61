"""Carries out `kingbus source failover` and `accept-gap` for a relay without GTIDs.

Both need a search of the server's binary log, which may take longer than a request may. The search then goes on, the
request fails with the code `searching`, and the command repeats it. Nothing changes before the one entry that stores
the place, and that entry is ignored if the relay's log has grown since it was compared.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.admin.api.codes import ALREADY_SOURCE, SEARCHING, SOURCE_BEHIND
from kingbus.admin.api.errors import BadRequestError, ConflictError, SourceRefusedError, UnavailableError
from kingbus.admin.channels import models
from kingbus.admin.channels.source_switch import (
    FAILOVER_REPLY_SECONDS_MAX,
    SourceFailover,
    copy_with_addresses,
    next_failover_address,
    warn_of_waiting_commits,
)
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.places import Place
from kingbus.base.pb.command_pb2 import Command, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.servers.errors import ReplicationImpossibleError
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.place.finder import find_last_unread_change
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceRequest, PlaceVerdict
from kingbus.relay.source.choice.records import ConcurrentSourceChoiceUpdateError, derive_source_choice
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.choice import copy_with_next_revision
from kingbus.relay.state.places import is_gap_pending

SEARCH_SECONDS_MAX: Final = 4.0
"""How long one request waits for a search, and how long the receiver is paused for the new source to catch up."""
OLD_SOURCE_SECONDS_MAX: Final = 2.0
_POLL_SECONDS: Final = 0.1


@dataclass(eq=False, kw_only=True)
class PlaceSwitch:
    """Makes one channel go on at a place. `propose` returns once this node has applied a command."""

    relay: ChannelBinlogReader
    receiver: BinlogReceiver
    failover: SourceFailover
    propose: Callable[[Command], Awaitable[None]]

    async def fail_over(self, stored: SourceConfig, password: str, request: models.Failover) -> tuple[str, list[str]]:
        """Go on at the server `request.to`. Return its address, and notes for the operator."""
        if request.leave_out:
            raise BadRequestError(
                "--leave-out is for a relay with GTIDs",
                hint="without them, --accept-errant PLACE leaves out the changes before that place",
            )
        answer_at = trio.current_time() + FAILOVER_REPLY_SECONDS_MAX
        wanted = PlaceRequest(
            at=_parse_place("at", request.at) if request.at else None,
            errant_from=_parse_place("accept_errant", request.accept_errant) if request.accept_errant else None,
            accepts_unproven=request.accept_unproven,
            accepts_loss=request.accept_loss,
        )
        before = self.receiver.records.choice(stored).address
        address = request.to or next_failover_address(list(stored.addresses), before) or before
        login = SourceLoginParameters(config=stored, address=address, password=Secret(password), is_trusted=True)
        examined, info = await self._examine(login)
        if self._is_pulling_from(info):
            return address, [self._confirm_place(info, wanted.at)]
        found = await self._search(login, info, wanted)
        if found.outcome is not Outcome.BEHIND or not self.receiver.get_session_state().is_running:
            _raise_unless_found(found)
        old_login = self.failover.build_old_login(login, before)
        with self.receiver.suspend_replication():
            mark = await self.failover.wait_for_received_events_applied(stored)
            found = await self._wait_for_catch_up(login, info, wanted)
            is_fed = info.replication == "running" and not (examined.report.replicates_from_relay or info.unlogged)
            if address != before and not (is_fed or request.accept_loss):
                await self._check_old_source(old_login, info, wanted)
            examined = await self._examine_again_if_outdated(login, examined, info)
            if self.relay.state.source_config is not mark:
                raise UnavailableError("the source's settings were changed meanwhile", hint="repeating is safe")
            await self._store(examined, found, is_gap=False)
            config = copy_with_addresses(stored, [address, *(each for each in stored.addresses if each != address)])
            config.started = True
            await self.propose(Command(source_config=config))
        notes = [f"the relay goes on at {found.place}", *found.notes]
        if stored.semi_sync and address != before:
            with trio.move_on_after(OLD_SOURCE_SECONDS_MAX), suppress(KingbusError):
                notes += warn_of_waiting_commits(await self.receiver.inquiry.info(old_login), info)
        return address, notes + await self.failover.wait_for_first_event(address, answer_at)

    async def accept_gap(self, stored: SourceConfig, password: str, text: str) -> str:
        """Go on at a place of the present source after a gap, and return what was done."""
        at, address = _parse_place("place", text), self.receiver.records.choice(stored).address
        login = SourceLoginParameters(config=stored, address=address, password=Secret(password))
        examined, info = await self._examine(login)
        if self._is_pulling_from(info):
            raise ConflictError(f"there is no gap to accept: the relay is pulling from {address}")
        whole = await self._search(login, info, PlaceRequest(), seconds=SEARCH_SECONDS_MAX / 2)
        if whole.outcome is Outcome.SEARCHING:
            _raise_unless_found(whole)
        if whole.outcome is Outcome.FOUND and not (whole.meets_obstacle or is_gap_pending(self.relay.state)):
            raise ConflictError(
                f"there is no gap to accept: the relay can go on at {whole.place} of {address}",
                hint="kingbus source start",
            )
        found = await self._search(login, info, PlaceRequest(at=at, is_gap=True))
        _raise_unless_found(found)
        await self._store(await self._examine_again_if_outdated(login, examined, info), found, is_gap=True)
        if stored.started:
            # This makes the receiver try again at once.
            await self.propose(Command(source_config=stored))
        later = "" if stored.started else " after `kingbus source start`"
        return "; ".join([f"the relay goes on at {found.place}{later}", *found.notes])

    async def _examine(self, login: SourceLoginParameters) -> tuple[ServerExamination, SourceInfo]:
        """Check everything about the server apart from the place."""
        if self.relay.state.is_empty:
            raise ConflictError(
                "the relay has received nothing yet, so it needs no place",
                hint=f"kingbus source stop, kingbus source set --addr {quote_shell_word(login.address)} --start-from "
                "earliest, kingbus source start",
            )
        context = SourceDecisionContext(is_failover=True, is_requested_by_operator=True, has_lost_place=True)
        examined = await self.failover.examine_candidate(login, context)
        decision, info = examined.source_decision, examined.report.info
        if info is None or decision.code != SourceDecisionCode.OTHER_SERVER:
            raise SourceRefusedError(decision.text, hint=decision.hint)
        return examined, info

    async def _examine_again_if_outdated(
        self, login: SourceLoginParameters, examined: ServerExamination, info: SourceInfo
    ) -> ServerExamination:
        """Repeat the checks if the source's record was revised during the search, as the source's polls do.

        After another choice of source or place, the examination stays outdated, so that it is not stored.
        """
        then, now = examined.relay_source_state.choice, self.receiver.records.choice(login.config)
        is_same_choice = (then.address, then.server_uuid, then.place) == (now.address, now.server_uuid, now.place)
        if then.number == now.number or not is_same_choice:
            return examined
        again, answered = await self._examine(login)
        return again if answered.server_instance_key == info.server_instance_key else examined

    def _is_pulling_from(self, info: SourceInfo) -> bool:
        status = self.receiver.status()
        is_there = status.status == "running" and status.address == info.address
        return is_there and is_current_source(info, self.relay.state.source)

    def _confirm_place(self, info: SourceInfo, at: Place | None) -> str:
        """Answer a failover that has happened already. Only one to the very same place succeeds."""
        place, text = self.relay.state.place, f"the cluster already pulls from {info.address}"
        if place.server_uuid == info.server_uuid.lower():
            began = Place(place.ranges[-1].file_name, place.ranges[-1].start)
            text += f", where it went on at {began}"
            if at == began and not place.is_gap:
                return text
        raise ConflictError(text, code=ALREADY_SOURCE)

    async def _search(
        self, login: SourceLoginParameters, info: SourceInfo, wanted: PlaceRequest, seconds: float = SEARCH_SECONDS_MAX
    ) -> PlaceVerdict:
        try:
            return await self.receiver.inquiry.find_place(login, info, wanted, seconds=seconds)
        except KingbusError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error

    async def _wait_for_catch_up(
        self, login: SourceLoginParameters, info: SourceInfo, wanted: PlaceRequest
    ) -> PlaceVerdict:
        """Find the place that follows the relay's end, now that this end stands still."""
        give_up_at = trio.current_time() + SEARCH_SECONDS_MAX
        while True:
            left = give_up_at - trio.current_time()
            found = await self._search(login, info, wanted, max(left, 1.0))
            # A search that was under way has compared an earlier end.
            is_outdated = found.outcome is Outcome.FOUND and found.relay_end != self.relay.state.visible.place
            if not (found.outcome is Outcome.BEHIND or is_outdated) or left <= 0:
                _raise_unless_found(found)
                return found
            await trio.sleep(_POLL_SECONDS)

    async def _check_old_source(self, login: SourceLoginParameters, new: SourceInfo, wanted: PlaceRequest) -> None:
        """Refuse if the old source answers, and has a change that both the relay and the new server lack."""
        inquiry, state, unread = self.receiver.inquiry, self.relay.state, list[tuple[int, int]]()
        with trio.move_on_after(OLD_SOURCE_SECONDS_MAX), suppress(KingbusError):
            old = await inquiry.info(login)
            if is_current_source(old, state.source) and state.is_newest_file_of_current_source:
                access = inquiry.access_server(login, old)
                await find_last_unread_change(access, state.files[-1], unread.append)
        if not unread:
            return
        origin, stamp = unread[-1]
        latest = inquiry.places.get_latest_commit_time(new, wanted.at, origin)
        if not stamp or (latest is not None and latest < stamp):
            raise SourceRefusedError(
                f"{login.address} has transactions that neither the relay nor {new.address} is known to have",
                hint="Make the old source read-only, let the relay and the new source get them, and repeat the "
                f"failover. To go on without them: {wanted.format_failover(new.address, accepts_loss=True)}",
                code=SOURCE_BEHIND,
            )

    async def _store(self, examined: ServerExamination, found: PlaceVerdict, *, is_gap: bool) -> None:
        known, info = examined.relay_source_state, examined.report.info
        assert info is not None
        if (known.choice.address, known.choice.server_uuid) == (info.address, info.server_uuid.lower()):
            choice = copy_with_next_revision(known.choice)
        else:
            code = SourceDecisionCode.MOVED if is_gap else SourceDecisionCode.FAILOVER
            choice = derive_source_choice(known, examined.report, SourceDecision(action="change", code=code))
        self.failover.accept_other_columns(choice, found.accepted_tables, is_new_epoch=True)
        try:
            await self.receiver.records.store_place(choice, info.server_uuid, found, is_gap=is_gap)
        except ConcurrentSourceChoiceUpdateError as error:
            raise UnavailableError(str(error), hint="repeating is safe") from error
        except ReplicationImpossibleError as error:
            raise SourceRefusedError(str(error), hint=error.hint) from error


def _parse_place(field: str, text: str) -> Place:
    try:
        return Place.parse(text)
    except ValueError as error:
        raise BadRequestError(f"this relay has no GTIDs, so {field} must be a place: {error}") from None


def _raise_unless_found(found: PlaceVerdict) -> None:
    if found.outcome is not Outcome.FOUND:
        code = {Outcome.SEARCHING: SEARCHING, Outcome.BEHIND: SOURCE_BEHIND}.get(found.outcome, "")
        raise SourceRefusedError(found.text, hint=found.hint, code=code)
