"""Decides, from what was found in a server's log, where a relay without GTIDs goes on there, or why it cannot.

A refusal's advice is a complete command. This module does no I/O.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from kingbus.base.inputs.places import Place
from kingbus.base.pb.command_pb2 import SourceRange
from kingbus.base.texts import (
    escape_and_truncate,
    format_count_with_noun,
    quote_shell_word,
    quote_shell_words,
    remove_backticks,
)
from kingbus.mysql.binlog.errors import GtidModeOffError, GtidModeOnError, SourceErrorPacket, SourceStreamError
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.summary import TransactionSummary, summarize_transaction
from kingbus.relay.source.choice.columns import name_tables_with_differences, select_unexplained
from kingbus.relay.source.choice.place.likeness import PlaceFit, Twins, compare_ends, take_samples
from kingbus.relay.source.choice.place.matching import CHANGES_MAX, Change, LogMatcher, UnreadChanges
from kingbus.relay.source.choice.transactions import Spot
from kingbus.relay.source.choice.weighing import (
    advise_gap,
    advise_on_additions,
    advise_on_other_columns,
    advise_without_gap,
    are_at_end,
    describe_later_ddl,
    is_harmless,
)
from kingbus.relay.source.damage import UNREADABLE_EVENT_ERRORS
from kingbus.relay.state.places import PLACE_RANGES_MAX

_NAMED_CHANGES_MAX: Final = 5
_GAP_EFFECT: Final = "Each reader then gets an error at the gap, and needs a new snapshot"
_STRICT_MODE_ADVICE: Final = (
    "Relayed changes have older GTIDs, at which a replica in gtid_strict_mode stops with error 1950. So first run SET "
    "GLOBAL gtid_strict_mode = OFF at each such replica, and switch it on again once the replica has caught up"
)


class Outcome(Enum):
    FOUND = auto()
    SEARCHING = auto()
    BEHIND = auto()
    """The server lacks the relay's last transactions, and may still get them."""
    REFUSED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class PlaceRequest:
    """What an operator has named and accepted. The receiver's own request has none of it."""

    at: Place | None = None
    errant_from: Place | None = None
    """The server's earlier changes are relayed from this one on, and those before it are left out."""
    accepts_unproven: bool = False
    accepts_loss: bool = False
    is_gap: bool = False

    def format_failover(self, address: str, **changed: object) -> str:
        """Write the operator's failover again, with these fields changed."""
        words = ["--to", address]
        for option, name in (("--at", "at"), ("--accept-errant", "errant_from")):
            if place := changed.get(name, getattr(self, name)):
                words += option, str(place)
        for option, name in (("--accept-unproven", "accepts_unproven"), ("--accept-loss", "accepts_loss")):
            if changed.get(name, getattr(self, name)):
                words.append(option)
        return f"kingbus source failover {quote_shell_words(words)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerFacts:
    address: str
    is_at_source_address: bool = True
    is_managed: bool = False
    old_providers: Collection[Provider | None] = ()
    """Those that may have run the old source."""
    may_replicate: bool = False
    """Whether it may still get transactions from another server."""
    oldest_file: str = ""
    """Its oldest file now, which may be a later one than when the search began."""
    obstacle: SourceStreamError | None = None
    """Why its log could not be read to the end."""
    has_passed_obstacle: bool = False
    """Whether the search has jumped from there to the named file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlaceVerdict:
    outcome: Outcome
    text: str = ""
    advice: str = ""
    ranges: Sequence[SourceRange] = ()
    notes: Sequence[str] = ()
    relay_end: tuple[int, int] = (0, 0)
    """The visible end for which this holds."""
    meets_obstacle: bool = False
    accepted_tables: Sequence[str] = ()
    """The tables whose other columns the operator has decided on."""

    @property
    def hint(self) -> str:
        return remove_backticks(self.advice)

    @property
    def place(self) -> Place:
        return Place(self.ranges[-1].file_name, self.ranges[-1].start)


def decide_place(found: LogMatcher, server: ServerFacts, request: PlaceRequest) -> PlaceVerdict:
    """Return where the relay goes on at the server, or why it cannot."""
    return replace(
        _Judge(found, server, request).decide(), relay_end=found.window.end, meets_obstacle=server.obstacle is not None
    )


class _Judge:
    def __init__(self, found: LogMatcher, server: ServerFacts, request: PlaceRequest) -> None:
        self._found, self._server, self._request = found, server, request
        self._window, self._files, self._address = found.window, found.files, server.address
        names = [each.name for each in found.files]
        self._oldest = names.index(server.oldest_file) if server.oldest_file in names else 0
        self._held = [n for n, each in enumerate(found.files) if (each.name, each.created) in found.window.held_files]

    def decide(self) -> PlaceVerdict:
        found, at = self._found, self._request.at
        is_hindered = self._server.obstacle is not None
        is_unreached = self._server.has_passed_obstacle or (is_hindered and at is not None and found.named is None)
        if not self._files or (is_unreached and not self._request.is_gap):
            return self._refuse_unreadable()
        if at is not None and (found.named is None or found.named.file < self._oldest):
            return self._refuse_unknown_place(at)
        if self._request.is_gap:
            return self._decide_gap()
        if found.shared_end is not None:
            return self._decide_by_commit_times(found.shared_end)
        if (end := self._find_own_end()) is not None and found.named in {None, end}:
            return self._go_on(end, [f"{self._address} has the relay's last file, {self._files[end.file].name}"])
        if is_hindered and at is None:
            return self._refuse_unreadable()
        if self._held and found.server_id == self._window.source_id and self._find_own_end() is None:
            return self._refuse_with_gap(f"{self._address} has lost the end of its binary log, which the relay has")
        return self._refuse_unproven() if found.named is None else self._decide_by_content(found.named)

    def _decide_by_commit_times(self, end: Spot) -> PlaceVerdict:
        found, request = self._found, self._request
        late = found.last_older if found.last_older is not None and found.last_older >= end else None
        if again := found.repeated or late:
            return self._refuse_with_gap(
                f"{self._address} has a transaction at {self._name(again)} that the relay has served before"
            )
        missing = found.list_missing()
        lacked = next(filter(self._matters, reversed(missing)), None)
        notes = [f"{self._address} has the relay's last {format_count_with_noun(found.shared_count, 'transaction')}"]
        if lacked is not None:
            count = format_count_with_noun(sum(each <= lacked for each in missing), "transaction")
            text = f"{self._address} lacks {count} that the relay has, the last with {self._describe(lacked)}"
            newest = found.newest_shared_number
            # A replica that logs rows logs nothing for a statement that has changed no row.
            may_be_idle = (
                self._may_be_idle(each) for each in reversed(missing) if each > newest and self._matters(each)
            )
            if lacked > newest and (self._server.may_replicate or not all(may_be_idle)):
                return self._refuse_unreadable() if self._server.obstacle else self._refuse_behind(text)
            if not (request.accepts_loss and found.named is not None):
                return self._refuse_holes(text, end)
            notes = [text]
        if found.named is not None:
            if refusal := self._check_named_against(found.named, end):
                return refusal
            end = max(end, found.named)
        return self._go_on(end, notes)

    def _check_named_against(self, named: Spot, end: Spot) -> PlaceVerdict | None:
        skipped = [each for each in self._found.changes if end <= each.start < named]
        if named < end:
            why = "the relay would get transactions a second time"
        elif skipped or (self._found.unlisted_from or named) < named:
            why = f"the relay would miss {self._list(skipped) if skipped else 'transactions'}"
        else:
            return None
        return _refuse(
            f"the logs contradict {self._request.at}: {why}. Its last transaction ends at {self._name(end)}",
            f"Go on there: `{self._command(at=self._name(end))}`",
        )

    def _decide_by_content(self, named: Spot) -> PlaceVerdict:
        found, request = self._found, self._request
        if found.unread is not None and (verdict := self._decide_by_time(named, found.unread)):
            return verdict
        ours, theirs = take_samples(self._window.iter_backwards()), take_samples(found.list_preceding())
        twins = found.last_second.count_twins()
        likeness = twins.check(named, compare_ends(ours, theirs, found.following))
        if self._follows_lacked_change(named):
            likeness = PlaceFit.TOO_LATE
        if likeness in {PlaceFit.TOO_EARLY, PlaceFit.TOO_LATE}:
            return self._refuse_contradicted(named, likeness, twins)
        if likeness is PlaceFit.UNKNOWN and not request.accepts_unproven:
            other, _ = self._find_other_end(named, twins) or (named, likeness)
            if other < named:
                return _refuse(
                    f"the relay seems to lack the old source's transactions from {self._name(other)} on, which lie "
                    f"before {request.at}. That is not proven, because they look like its last one",
                    f"If the relay was behind: {self._offer(other, is_unproven=True)}. If it has all that the old "
                    f"source wrote: {self._offer(named, is_unproven=True)}",
                )
        if likeness is PlaceFit.HAS_HOLES and not request.accepts_loss:
            return self._refuse_holes(f"{self._address} lacks some of the relay's last transactions", named)
        if likeness is PlaceFit.UNKNOWN and not request.accepts_unproven:
            doubtful = found.unread.doubtful if found.unread else None
            if doubtful is not None and self._oldest <= doubtful.file and doubtful < named:
                return _refuse(
                    f"it is unknown whether the old source's transactions from {self._name(doubtful)} on precede the "
                    f"relay's end, because they are of the same second. They lie before {request.at}",
                    f"If readers lack them: `{self._command(at=self._name(doubtful), accepts_unproven=True)}`. If "
                    f"readers have them: `{self._command(accepts_unproven=True)}`",
                )
            return _refuse(
                f"nothing in the binary log of {self._address} shows whether {request.at} follows the relay's last "
                "transaction",
                "If the relay has all that the old source wrote, and this is where the new server stood then: "
                + self._offer(named, is_unproven=True),
            )
        if likeness is PlaceFit.UNKNOWN:
            return self._go_on(named, ["the place is not proven: the logs do not show it"])
        return self._go_on(named, ["the transactions before that place look like the relay's last ones"])

    def _follows_lacked_change(self, spot: Spot) -> bool:
        return any(each.origin != self._found.server_id and each.start < spot for each in self._found.changes)

    def _find_other_end(self, named: Spot, twins: Twins) -> tuple[Spot, PlaceFit] | None:
        """Return where the relay's last transaction ends by the twins' number, if that is another usable place."""
        if (found := twins.find_end()) is None:
            return None
        end = self._round_up(found[0])
        is_usable = end != self._round_up(named) and end.file >= self._oldest and not self._follows_lacked_change(end)
        return (end, found[1]) if is_usable else None

    def _refuse_contradicted(self, named: Spot, likeness: PlaceFit, twins: Twins) -> PlaceVerdict:
        other, agreement = self._find_other_end(named, twins) or (None, likeness)
        is_late = likeness is PlaceFit.TOO_LATE if other is None else other < named
        why = (
            "a transaction that the relay lacks lies before it"
            if is_late
            else "the relay's last transaction does not lie before it"
        )
        text = f"the logs contradict {self._request.at}: {why}"
        if other is None:
            if self._server.obstacle:
                return self._refuse_unreadable()
            return self._refuse_with_gap(
                text, "Check the place, and let the relay read the old source to its end if it can. Otherwise"
            )
        text += f". The relay's last transaction seems to end at {self._name(other)}"
        if agreement is PlaceFit.HAS_HOLES and not self._request.accepts_loss:
            return self._refuse_holes(f"{text}, but {self._address} lacks some of those before it", other)
        is_unproven = agreement is PlaceFit.UNKNOWN
        if is_unproven:
            text += ". That is not proven, because several transactions look like it"
        offer = self._offer(other, is_unproven=is_unproven)
        return _refuse(text, f"If the relay was behind, it gets the rest from this server: {offer}")

    def _offer(self, spot: Spot, *, is_unproven: bool) -> str:
        at = self._request.at if spot == self._found.named else self._name(spot)
        request = replace(self._request, at=at, accepts_unproven=is_unproven)
        return _Judge(self._found, self._server, request).advise_going_on(spot)

    def advise_going_on(self, end: Spot) -> str:
        """Advise this request. If it needs a decision about earlier changes, ask for that at once."""
        verdict = self._go_on(end, [])
        return f"`{self._command()}`" if verdict.outcome is Outcome.FOUND else f"{verdict.text}. {verdict.advice}"

    def _decide_by_time(self, named: Spot, unread: UnreadChanges) -> PlaceVerdict | None:
        """Check a named place for a relay that has no change to compare. Return None if the times show nothing."""
        window, first = self._window, unread.first
        if first is None:
            return None
        # A log that began after the relay's last contact may lack the first changes that the relay has missed.
        began = self._files[0].created
        is_covered = unread.older_end is not None or began <= max(window.last_second, window.received_at)
        is_proven = is_covered and unread.doubtful is None and (unread.older_end or first) <= first
        if named <= first:
            if is_proven and (unread.older_end or named) <= named:
                return self._go_on(named, ["the old source's changes after that place are later than the relay's end"])
            return None
        text = (
            f"the logs contradict {self._request.at}: the old source's transactions from {self._name(first)} on lie "
            "before it, and the relay lacks them"
        )
        if first.file < self._oldest:
            return self._refuse_with_gap(f"{text}. That file is purged")
        advice = f"Get them from this server: `{self._command(at=self._name(first), accepts_unproven=not is_proven)}`"
        if unread.doubtful is not None:
            advice += (
                f". It is unknown whether those from {self._name(unread.doubtful)} on precede the relay's end, because "
                "they are of the same second. If readers lack them too: "
                f"`{self._command(at=self._name(unread.doubtful), accepts_unproven=True)}`"
            )
        if not is_covered:
            advice += (
                ". This server's log begins after the relay's end. If the old source wrote anything in between, go on "
                f"with a gap instead: {self._advise_gap()}"
            )
        return _refuse(text, advice)

    def _decide_gap(self) -> PlaceVerdict:
        named = self._found.named
        assert named is not None
        earliest = self._find_end_of_known()
        notes = []
        if earliest is not None and named < earliest:
            notes.append(f"the relay has the transactions from {self._request.at} to {self._name(earliest)} already")
        ranges = self._build_ranges([], self._round_up(max(named, earliest or named)))
        return PlaceVerdict(outcome=Outcome.FOUND, ranges=ranges, notes=notes)

    def _go_on(self, end: Spot, notes: list[str]) -> PlaceVerdict:
        """Go on at `end`, once the operator has decided about the earlier changes that the relay lacks."""
        end, first = self._round_up(end), self._request.errant_from
        if end.file < self._oldest:
            return self._refuse_with_gap(f"{self._address} has purged {self._files[end.file].name} meanwhile")
        changes = [each for each in self._found.changes if each.start < end]
        is_listed = (self._found.unlisted_from or end) >= end
        kept = [each for each in changes if each.start.file >= self._oldest] if is_listed else []
        places = [self._name(each.start) for each in kept]
        taken = kept[places.index(first) :] if first in places else []
        ranges = self._build_ranges(taken, end)
        # The advice names the end, which moves on while the old source is written to.
        spots = (Spot(n, first.position) for n, each in enumerate(self._files) if first and each.name == first.file)
        last = Spot(changes[-1].start.file, changes[-1].end) if changes else Spot(0, 0)
        leaves_out = any(last <= spot <= end for spot in spots)
        if len(ranges) > PLACE_RANGES_MAX or (changes and not taken and not leaves_out):
            fits = len(self._build_ranges(kept, end)) <= PLACE_RANGES_MAX
            return self._refuse_changes(changes, places[:1] if fits else [], end, is_listed=is_listed)
        if tables := self._name_reshaped_tables():
            if not (changes or leaves_out):
                return self._refuse_unlogged_change(tables, end)
            if tables := self._name_reshaped_tables(unless_changed_by=taken):
                notes.append(
                    f"it has other columns than the old source in {tables}, and readers get no statement for that. "
                    "Change the table at replicas, and let connectors that track the schema read it anew"
                )
        if first is not None and not (changes or leaves_out):
            notes.append(f"it has no earlier change of its own at {first}, or anywhere else")
        if taken:
            notes.append(f"relayed first: {self._list(taken)}")
        if left := changes[: len(changes) - len(taken)]:
            notes.append(f"left out: {self._list(left)}")
        notes.append(f"whatever that server changed by itself before {self._files[0].name} is unknown")
        needed = [each for each in self._found.needed_bookkeeping if each.start < end]
        # Rows without their purged DDL would stop a replica.
        if needed and needed[0].start.file >= self._oldest:
            wider = self._build_ranges(sorted([*taken, *needed]), end)
            ranges = wider if len(wider) <= PLACE_RANGES_MAX else ranges
        return PlaceVerdict(outcome=Outcome.FOUND, ranges=ranges, notes=notes, accepted_tables=(*self._found.reshaped,))

    # The following methods find places.

    def _find_own_end(self) -> Spot | None:
        """Return the relay's end, if the server has the very file in which the relay's log ends, up to there."""
        window = self._window
        name, position = window.pending_place or (window.newest_file[0], window.end[1])
        files = self._files if self._found.server_id == window.source_id else []
        if any((file.name, file.created) == window.newest_file and file.size >= window.end[1] for file in files):
            for number, file in enumerate(files):
                if file.name == name and file.size >= position:
                    return Spot(number, position)
        return None

    def _find_end_of_known(self) -> Spot | None:
        """Return the place after all that the relay is known to have of this log."""
        if self._found.shared_end is not None or not self._held:
            return self._found.shared_end
        file = self._files[self._held[-1]]
        return self._find_own_end() or Spot(self._held[-1], file.last_end or FIRST_EVENT_POSITION)

    def _find_gap_place(self) -> Spot:
        """Return the earliest place from which nothing is served twice."""
        known = self._find_end_of_known()
        if known is None:
            later = (n for n, each in enumerate(self._files) if each.created >= self._window.last_time)
            end = Spot(len(self._files) - 1, self._files[-1].last_end or FIRST_EVENT_POSITION)
            known = next((Spot(number, FIRST_EVENT_POSITION) for number in later), end)
        return max(self._round_up(known), Spot(self._oldest, FIRST_EVENT_POSITION))

    def _round_up(self, spot: Spot) -> Spot:
        """Move from the end of a closed file to the next one, which is purged later."""
        if spot.file + 1 < len(self._files) and spot.position >= self._files[spot.file].last_end:
            return Spot(spot.file + 1, FIRST_EVENT_POSITION)
        return spot

    def _build_ranges(self, changes: Sequence[Change], end: Spot) -> list[SourceRange]:
        ranges: list[SourceRange] = []
        for start, stop in [*((each.start, each.end) for each in changes), (end, 0)]:
            file = self._files[start.file]
            if not ranges or ranges[-1].file_name != file.name:
                header_end = file.header_end or start.position
                ranges.append(SourceRange(file_name=file.name, start=FIRST_EVENT_POSITION, end=header_end))
            if start.position <= ranges[-1].end:
                ranges[-1].end = stop
            else:
                ranges.append(SourceRange(file_name=file.name, start=start.position, end=stop))
        return ranges

    # The following methods word the refusals.

    def _refuse_unknown_place(self, at: Place) -> PlaceVerdict:
        names = [each.name for each in self._files[self._oldest :]]
        if at.file in names:
            text = f"no transaction begins or ends at {at} in the binary log of {self._address}"
        else:
            text = f"{self._address} has no file {at.file}; its oldest is {names[0]}"
        if self._request.is_gap:
            return _refuse(text, f"The earliest place is: {self._advise_gap()}")
        if self._found.shared_end is not None:
            return _refuse(text, f"Let the relay find the place: `{self._command(at=None)}`")
        return self._refuse_with_gap(text, "Check the place. If its file is purged,")

    def _refuse_unproven(self) -> PlaceVerdict:
        window, found = self._window, self._found
        if found.server_id == window.source_id:
            return self._refuse_with_gap(
                f"{self._address} no longer has the file {window.newest_file[0]} that the relay was reading: it was "
                "purged or restored"
            )
        lacks_all = window.has_stamps and found.first_shared is None
        if lacks_all:
            why = "its binary log has none of the relay's last transactions"
        elif len(window):
            why = "the relay's last transactions have no commit times, which MySQL logs from 8.0 on"
        else:
            why = "the relay has no transaction to look for"
        refusal = self._refuse_with_gap(
            f"{self._address} is a new server, and the relay cannot find its place there: {why}",
            "If it has taken over as a replica of the old source, name its own file and position of that moment, which "
            f"a provider publishes: `{self._command(at='PLACE')}`. If it was restored, or has purged that place,",
        )
        is_behind = lacks_all and self._server.may_replicate
        return replace(refusal, outcome=Outcome.BEHIND) if is_behind else refusal

    def _refuse_behind(self, text: str) -> PlaceVerdict:
        if self._found.server_id == self._window.source_id:
            return self._refuse_with_gap(text)
        # The relay's account may not see whether the server replicates.
        refusal = self._refuse_with_gap(text, "If it is still applying them, wait. If it never gets them,")
        return replace(refusal, outcome=Outcome.BEHIND) if self._server.may_replicate else refusal

    def _refuse_holes(self, text: str, end: Spot) -> PlaceVerdict:
        return _refuse(
            f"{text}. It may have left them out of its log",
            f"Go on with a gap: {self._advise_gap()}. Only if it filters them on purpose, or they changed no row, go "
            f"on, and readers keep them: `{self._command(at=self._name(end), accepts_loss=True)}`",
        )

    def _refuse_changes(
        self, changes: Sequence[Change], first: list[Place], end: Spot, *, is_listed: bool
    ) -> PlaceVerdict:
        named = self._list(changes) if is_listed else f"more than {CHANGES_MAX:,}, first {self._list(changes[:1])}"
        if tables := self._name_reshaped_tables():
            named += f". It has other columns than the old source in {tables}"
        relay = f"`{self._command(errant_from=first[0])}`" if first else ""
        leave_out = f"`{self._command(errant_from=self._name(end))}`"
        additions = [each.addition for each in changes if each.addition is not None]
        unexplained, later = self._name_reshaped_tables(unless_changed_by=changes), self._found.later_ddl
        is_proven = first == [self._name(changes[0].start)] and len(additions) == len(changes) and not unexplained
        if is_proven and later is not None and later[0] < end:
            named, is_proven = f"{named}. {describe_later_ddl(escape_and_truncate(later[1], 100))}", False
        if is_proven and are_at_end(additions, self._found.reshaped):
            advice = advise_on_additions(relay=relay, leave_out=leave_out)
        else:
            gap = advise_gap(self._list_gap_commands(end))
            advice = f"{gap}. {advise_without_gap(relay=relay, leave_out=leave_out)}"
        if first and len(changes) > 1:
            advice += ". Naming a later change leaves out those before it"
        if first and "mariadb" in self._files[end.file].start.server_version.lower():
            advice += f". {_STRICT_MODE_ADVICE}"
        if unexplained:
            lead = f"No statement in its log explains the columns of {unexplained}. So before you go on without a gap"
            advice += f". {advise_on_other_columns(lead)}"
        elif self._found.reshaped:
            advice += f". {advise_on_other_columns('Before you leave out the statement that changed these columns')}"
        return _refuse(
            f"the relay's place at {self._address} is {self._name(end)}, but that server has earlier changes that the "
            f"relay lacks: {named}",
            advice,
        )

    def _refuse_unlogged_change(self, tables: str, end: Spot) -> PlaceVerdict:
        return _refuse(
            f"the relay's place at {self._address} is {self._name(end)}, but that server has other columns in "
            f"{tables}. The statement that changed these columns was not logged there, or has been purged, so readers "
            "cannot get it",
            f"{advise_gap(self._list_gap_commands(end))}. "
            + advise_on_other_columns("To keep the readers instead", f"`{self._command(errant_from=self._name(end))}`"),
        )

    def _refuse_unreadable(self) -> PlaceVerdict:
        """Tell a server's refusal from damage. Only damage can be a reason to purge."""
        error, address = self._server.obstacle, self._address
        again = self._advise_next_attempt()
        if isinstance(error, GtidModeOnError | GtidModeOffError):
            mode, kind = ("ON", "without") if isinstance(error, GtidModeOnError) else ("OFF", "with")
            step = f"Run SET GLOBAL gtid_mode = {mode}_PERMISSIVE there"
            if self._server.is_managed:
                step = f"Set gtid_mode = {mode}_PERMISSIVE in its provider's parameters"
            return _refuse(
                f"{address} has gtid_mode={mode}, and so refuses to send the transactions {kind} GTIDs in its binary "
                "log, which the relay must read to find its place",
                f"{step}, and keep that until the relay has caught up. Then: {again}",
            )
        text = f"the binary log of {address} cannot be read to its end: {error or 'it sent no file'}"
        if isinstance(error, UNREADABLE_EVENT_ERRORS) and self._server.is_managed:
            return _refuse(
                text,
                f"Ask its provider to repair the file. Then: {again}. Failing that, have the provider remove that file "
                "and all earlier ones. Readers may then need a new snapshot",
            )
        if isinstance(error, UNREADABLE_EVENT_ERRORS):
            return _refuse(
                text,
                f"Put an intact copy of the file in its place. Then: {again}. Failing that, copy its binlog files "
                "elsewhere, run FLUSH BINARY LOGS there, and PURGE BINARY LOGS TO the file after the damaged one. That "
                "destroys all transactions up to there, also those that the relay lacks, and readers may then need a "
                "new snapshot",
            )
        if isinstance(error, SourceErrorPacket):
            text = f"{address} refuses to send its binary log: {error}"
        return _refuse(text, f"Remove the cause that the error names. Then: {again}")

    def _advise_next_attempt(self) -> str:
        """Advise the command for a log that can be read again. Without commit times, a new server needs a place."""
        is_new = self._found.server_id != self._window.source_id
        if is_new and self._request.at is None and not self._window.has_stamps:
            return (
                f"`{self._command(at='PLACE')}`, where PLACE is that server's own file and position when it took over, "
                "which a provider publishes"
            )
        is_plain = self._server.is_at_source_address and self._request == PlaceRequest()
        return "`kingbus source start`" if is_plain else f"`{self._command()}`"

    def _refuse_with_gap(self, text: str, condition: str = "") -> PlaceVerdict:
        lead = f"{condition} go on" if condition else "Go on"
        return _refuse(text, f"{lead} with a gap: {self._advise_gap()}")

    def _advise_gap(self) -> str:
        return f"{self._list_gap_commands(self._find_gap_place())}. {_GAP_EFFECT}"

    def _list_gap_commands(self, place: Spot) -> str:
        accept = f"`kingbus source accept-gap {quote_shell_word(str(self._name(place)))}`"
        if not self._server.is_at_source_address:
            change = f"`kingbus source stop`, `kingbus source set --addr {quote_shell_word(self._address)}`"
            accept = f"{change}, {accept}, `kingbus source start`"
        return accept

    def _command(self, **changed: object) -> str:
        return self._request.format_failover(self._address, **changed)

    def _name(self, spot: Spot) -> Place:
        return Place(self._files[spot.file].name, spot.position)

    def _name_reshaped_tables(self, unless_changed_by: Sequence[Change] = ()) -> str:
        redefinitions = [each for change in unless_changed_by for each in change.redefinitions]
        return name_tables_with_differences(select_unexplained(self._found.reshaped, redefinitions))

    def _list(self, changes: Sequence[Change]) -> str:
        named = [
            f"{escape_and_truncate(each.text, 100)} at {self._name(each.start)}"
            for each in changes[:_NAMED_CHANGES_MAX]
        ]
        more = len(changes) - len(named)
        return ", ".join(named) + (f" and {more:,} more" if more else "")

    def _summarize(self, number: int) -> TransactionSummary:
        part, at = self._window.locate(number)
        return summarize_transaction(part.read_events(at))

    def _matters(self, number: int) -> bool:
        return not is_harmless(self._summarize(number), self._server.old_providers)

    def _may_be_idle(self, number: int) -> bool:
        return self._summarize(number).is_dml_statement

    def _describe(self, number: int) -> str:
        return escape_and_truncate(self._summarize(number).text, 100)


def _refuse(text: str, advice: str) -> PlaceVerdict:
    return PlaceVerdict(outcome=Outcome.REFUSED, text=text, advice=advice)
