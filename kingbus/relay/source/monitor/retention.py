"""Measures how long the source keeps its binlog files, whatever its variables say. This module does no I/O.

One closed file is watched until the source drops it. The next one to be watched is the first that is closed after that.
So a purge by hand counts once, however many files and statements it takes, and only a habit gives a measure.

The measure is stored among the source's settings, so that the next leader goes on with it. All times are the source's.
"""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import (
    ADVISED_BINLOG_RETENTION_SECONDS_MIN,
    SUGGESTED_RETENTION_SECONDS,
    advise_longer_retention,
    identify_provider,
)
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.state.choice import decode_optional_gtid_set
from kingbus.relay.state.gaps import follows_accepted_gap
from kingbus.relay.state.relay_state import RelayState

MEASURE_KEY: Final = "measured_retention"
DROPS_NEEDED: Final = 3
_DAY: Final = int(ADVISED_BINLOG_RETENTION_SECONDS_MIN)
_SLACK_SECONDS: Final = 20
"""How much longer than twice the measure a file must last to disprove it. The polls see a drop up to 10 s late."""
_UNSEEN_SECONDS: Final = 120
_UNSEEN_SHARE: Final = 0.25
"""A drop has no known time if nobody looked for longer than `_UNSEEN_SECONDS`, and than this share of the life."""
_WINDOW_LIFETIMES: Final = 4
"""Drops count for a day, or for this many times the longest life of their files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchedFile:
    name: str
    closed_at: int
    gtids: GtidSet
    """Its transactions. Empty if the relay pulls by position."""
    seen_at: int = 0
    """When this session last saw that the source has it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionMeasure:
    """What the relay has seen of one server's purges."""

    server: int = 0
    """A checksum of the server's identity."""
    configured: int = 0
    """What its variables said, as in `SourceSettings.binlog_retention_seconds`."""
    after: int = 0
    """When the last drop was seen. Only a file that was closed later is watched."""
    outlived: int = 0
    """The whole days, in seconds, that a file has lasted although the variables promise less than one."""
    drops: tuple[tuple[int, int], ...] = ()
    """For the last watched files, when each was found gone, and how long after it was closed."""

    @property
    def seconds(self) -> int:
        """How long the source keeps a closed file, or 0 if that is not measured yet."""
        if len(self.drops) < DROPS_NEEDED:
            return self.outlived
        # A server expires files only when it rotates, so a quiet one keeps them for longer than it would under load.
        is_expiry = self.is_explained and self.configured > 0
        return min(self._longest_life, max(self.configured, self.outlived)) if is_expiry else self._longest_life

    @property
    def _longest_life(self) -> int:
        return max((life for _, life in self.drops), default=0)

    @property
    def is_explained(self) -> bool:
        """Whether the variables are short enough to be the reason for the drops."""
        return self.configured != 0 and self.configured <= self._longest_life

    def at(self, now: int, configured: int) -> RetentionMeasure:
        """Forget drops that are too old, or whose reason was a variable that has been changed since."""
        window = max(_DAY, _WINDOW_LIFETIMES * self._longest_life)
        is_mended = self.is_explained and configured != self.configured
        drops = () if is_mended else tuple(each for each in self.drops if now - each[0] <= window)
        outlived = self.outlived if configured == self.configured else 0
        return replace(self, configured=configured, drops=drops, outlived=outlived)

    def with_drop(self, file: WatchedFile, now: int) -> RetentionMeasure:
        """Record that the file is gone. Its life is unknown if it went while the relay was not looking."""
        life = max(1, now - file.closed_at)
        if now - max(file.seen_at, file.closed_at) > max(_UNSEEN_SECONDS, life * _UNSEEN_SHARE):
            return replace(self, after=now)
        drops = (*self.drops, (now, life))[-DROPS_NEEDED:]
        return replace(self, after=now, drops=drops, outlived=self.outlived if life >= _DAY else 0)

    def with_kept(self, file: WatchedFile, now: int, *, rotated_at: int) -> RetentionMeasure:
        """Record that the file is still there. `rotated_at` is when the source began its newest file."""
        drops = self.drops if now - file.closed_at <= 2 * self._longest_life + _SLACK_SECONDS else ()
        days = (rotated_at - file.closed_at) // _DAY if self.configured and self.configured < _DAY else 0
        return replace(self, drops=drops, outlived=max(self.outlived, days * _DAY))

    def to_variables(self) -> dict[str, str]:
        """Return what is stored among the source's settings: nothing, until something was seen."""
        numbers = self.server, self.configured, self.after, self.outlived, *(n for drop in self.drops for n in drop)
        return {MEASURE_KEY: " ".join(map(str, numbers))} if self.after or self.outlived else {}

    @classmethod
    def from_variables(cls, variables: Mapping[str, str]) -> RetentionMeasure:
        try:
            server, configured, after, outlived, *rest = map(int, variables.get(MEASURE_KEY, "").split())
            drops = tuple(zip(rest[::2], rest[1::2], strict=True))
        except ValueError:
            return cls()
        return cls(server=server, configured=configured, after=after, outlived=outlived, drops=drops)


def get_measure_of(info: SourceInfo, known: ReceiverSession | None) -> RetentionMeasure:
    """Return the stored measure if it is of this server, and otherwise an empty one."""
    server = zlib.crc32(" ".join(info.server_instance_key).encode())
    stored = RetentionMeasure.from_variables({} if known is None else known.variables)
    return stored if stored.server == server else RetentionMeasure(server=server)


def choose_watched_file(state: RelayState, after: int) -> WatchedFile | None:
    """Return the present source's first file that was closed after the time `after`, and whose drop would show."""
    source, files = state.source, state.files
    if source is None or not files or files[-1].start.created <= after:
        return None
    for file, following in pairwise(files):
        if file.epoch != source.epoch or following.epoch != source.epoch or following.start.created <= after:
            continue
        gtids = GtidSet()
        if source.mode != FILE_POSITION_MODE:
            before, including = (decode_optional_gtid_set(state.previous_gtids(each)) for each in (file, following))
            gtids = including.subtract(before)
            if not gtids or follows_accepted_gap(following):
                continue
        return WatchedFile(name=file.name, closed_at=following.start.created, gtids=gtids)
    return None


def find_short_retention_problem(
    source: ReceiverSession, *, file_name: str, is_relay: bool, is_managed: bool = False
) -> Problem | None:
    """Return a problem if the source was seen to keep its files for less than a day."""
    measure, address = RetentionMeasure.from_variables(source.variables), source.source_address
    if not 0 < (seconds := measure.seconds) < _DAY:
        return None
    action = advice = ""
    if is_relay:
        action = f"raise reserve-data-size at the relay {address}, or give it an archive"
    elif provider := identify_provider(address=address, version=source.source_version, file_name=file_name):
        action = advise_longer_retention(provider)
        advice = f"{action}. If that is set already, ask the provider which of its features purges sooner"
    elif measure.is_explained and not is_managed:
        is_old = parse_server_version(source.source_version).is_mariadb_or_mysql_before(8)
        setting = "expire_logs_days = 7" if is_old else f"binlog_expire_logs_seconds = {SUGGESTED_RETENTION_SECONDS}"
        action = f"at the source: SET GLOBAL {setting}"
        advice = f"at the source: `SET GLOBAL {setting}`, and the same in its configuration file. At a managed server, "
        advice += "set it in the provider's settings"
    life = f"{seconds} s" if seconds < 120 else f"{seconds // 60} min" if seconds < 7200 else f"{seconds // 3600} h"
    when = f"after about {life}" if measure.is_explained else f"within about {life}, whatever its variables say"
    return Problem(
        code=ProblemCode.RETENTION_SHORT,
        subject=address,
        text=f"the source {address} purges its binlog files {when}, so a longer outage of the relay leaves a gap",
        action=action,
        advice=advice,
    )
