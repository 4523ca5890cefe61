"""Checks that all members see one archive, by comparing the catalogues that they read anyway.

A node is usually a reading behind the leader, so a difference counts only with evidence: the other member had something
both before and after a reading in which this node did not find it. Only a suspicion costs further requests to the
store, and nothing is written there. A member that does not answer is not judged.
"""

import json
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

import trio

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.keep_policy import RetentionLimits
from kingbus.base.errors import KingbusError
from kingbus.transport.transport import Transport

NO_END: Final = (0, 0)


@dataclass(frozen=True, slots=True)
class Holdings:
    """The ordinals of the whole files in an archive, and the ordinal and position at which it ends. False if empty."""

    files: frozenset[int] = frozenset()
    end: tuple[int, int] = NO_END

    def __bool__(self) -> bool:
        return bool(self.files) or self.end != NO_END

    def missing_from(self, other: Self) -> Holdings:
        """Return the part of these holdings that `other` lacks."""
        return Holdings(self.files - other.files, self.end if self.end > other.end else NO_END)

    def shared_with(self, other: Self) -> Holdings:
        """Return the part of these holdings that `other` has too."""
        return Holdings(self.files & other.files, min(self.end, other.end))

    def is_unrelated_to(self, other: Self) -> bool:
        """Tell whether these holdings are empty, or have files of which `other` has none."""
        return not self or (bool(self.files) and self.files.isdisjoint(other.files))


def pack_ordinals(ordinals: Iterable[int]) -> list[list[int]]:
    """Return the first and last number of each run of consecutive ordinals."""
    runs: list[list[int]] = []
    for ordinal in sorted(ordinals):
        if runs and runs[-1][1] == ordinal - 1:
            runs[-1][1] = ordinal
        else:
            runs.append([ordinal, ordinal])
    return runs


def unpack_ordinals(runs: Iterable[list[int]]) -> frozenset[int]:
    """Reverse `pack_ordinals`."""
    return frozenset(ordinal for first, last in runs for ordinal in range(first, last + 1))


HOLDINGS_RPC_METHOD: Final = "archive-holdings"
READ_ANEW: Final = b"anew"
"""The body of a call that asks the member to read its catalogue before it answers."""
ANSWER_SECONDS_MAX: Final = 5.0
READING_SECONDS_MAX: Final = 60.0
VISIBILITY_SECONDS: Final = 5.0
"""How long a network file system may take to show one machine what another has written."""
EAGER_SECONDS: Final = 120.0
"""For this long after its start, a node that sees an empty archive asks the others at every step."""


@dataclass(eq=False, repr=False, kw_only=True)
class SharingCheck:
    """Finds the members whose archive has something that this node's lacks.

    `others` returns the ids of the other members, and `connected` those that are up.
    """

    archiver: Archiver
    keep: RetentionLimits
    transport: Transport
    others: Callable[[], Collection[int]]
    connected: Callable[[], Collection[int]]

    def __post_init__(self) -> None:
        self._read_at: float | None = None
        self._eager_until: float | None = None
        self._told: dict[int, Holdings] = {}
        self._limits: dict[int, RetentionLimits] = {}
        self.lacking: dict[int, Holdings] = {}
        """What this node has been proven to lack, by the id of the member that has it."""

    def limits_in_cluster(self) -> list[RetentionLimits]:
        """Return the limits by which any member may delete files. They differ while a change is rolled out."""
        return [self.keep, *(self._limits[member] for member in self.others() if member in self._limits)]

    async def answer(self, _caller: int, body: bytes) -> bytes:
        """Tell another member what this node sees, if it knows."""
        if body == READ_ANEW:
            await self._read_anew()
        own = self._own_holdings()
        seen = None if own is None else {"files": pack_ordinals(own.files), "end": own.end}
        return json.dumps({"seen": seen, "keep": self.keep.age_seconds_max, "keep_size": self.keep.size}).encode()

    async def step(self) -> None:
        """Compare with each other member, if the catalogue has been read since the last comparison."""
        catalogue, now = self.archiver.catalogue, trio.current_time()
        self._eager_until = self._eager_until or now + EAGER_SECONDS
        is_read_anew = catalogue.read_at != self._read_at
        if not is_read_anew and (now > self._eager_until or catalogue.last_archived_position() is not None):
            return
        self._read_at = catalogue.read_at
        found = {member: await self._compare(member, is_read_anew) for member in self.others()}
        self.lacking = {member: lacking for member, lacking in found.items() if lacking}

    async def _compare(self, member: int, is_read_anew: bool) -> Holdings:
        earlier, proven = self._told.get(member, Holdings()), self.lacking.get(member, Holdings())
        told, own = await self._ask(member), self._own_holdings()
        if own is None:
            return Holdings()
        if told is None:
            return proven.missing_from(own)
        self._told[member] = told
        if told.shared_with(proven).missing_from(own):
            return told.missing_from(own)
        is_overdue = is_read_anew and told.shared_with(earlier).missing_from(own)
        if told.missing_from(own) and (is_overdue or own.is_unrelated_to(told)):
            return await self._prove(member, told)
        return Holdings()

    async def _prove(self, member: int, told: Holdings) -> Holdings:
        """Read both catalogues anew, the member's last, because what it told may have expired meanwhile."""
        await trio.sleep(VISIBILITY_SECONDS)
        await self._read_anew()
        own = self._own_holdings()
        if own is None or not (lacking := told.missing_from(own)):
            return Holdings()
        still = await self._ask(member, READ_ANEW)
        return Holdings() if still is None else lacking.shared_with(still).missing_from(own)

    async def _read_anew(self) -> None:
        with suppress(ArchiveStorageError):  # The archiver reports it, and the holdings become unknown.
            await self.archiver.reload_catalogue()

    def _own_holdings(self) -> Holdings | None:
        if self.archiver.catalogue_read_error:
            return None
        catalogue = self.archiver.catalogue
        end = catalogue.last_archived_position()
        return Holdings(catalogue.whole_ordinals(), NO_END if end is None else (end.ordinal, end.position))

    async def _ask(self, member: int, body: bytes = b"") -> Holdings | None:
        if member not in self.connected():
            return None
        seconds = READING_SECONDS_MAX if body else ANSWER_SECONDS_MAX
        with suppress(KingbusError, ValueError, LookupError, TypeError):
            reply = await self.transport.call(member, HOLDINGS_RPC_METHOD, body, timeout=seconds, repeatable=True)
            if reply.status == 200:
                fields = json.loads(reply.body)
                self._limits[member] = RetentionLimits(age_seconds_max=fields["keep"], size=fields["keep_size"])
                if (seen := fields["seen"]) is not None:
                    return Holdings(unpack_ordinals(seen["files"]), (seen["end"][0], seen["end"][1]))
        return None
