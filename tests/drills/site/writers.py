"""Keep an application writing, and judge the servers by the rows that were confirmed to it."""

import itertools
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from tests.drills.guard.applications import Applications, Commit, Failure
from tests.drills.site.databases import Database
from tests.drills.site.machines import CommandError
from tests.support.waiting import wait_for

_SESSIONS = 2
_SESSION_SECONDS = 30 * 60
"""The usual lifetime of a pool's connections."""
_REQUESTS_PER_SECOND = 4
_ENTRIES_PER_ADDRESS = 10_000_000


@dataclass(frozen=True, slots=True)
class _Use:
    """A write that a session of the pool has ended without losing its connection."""

    opened: float
    began: float
    server_id: int


class _Sessions(Applications):
    """The sessions at one address. Their entries differ from those of any earlier address."""

    def __init__(self, host: str, first_entry: int) -> None:
        super().__init__()
        self._entries = itertools.count(first_entry)
        self._thread = threading.local()
        self.last_uses: dict[int, _Use] = {}
        """For each session of the pool, by its account."""
        for _ in range(_SESSIONS):
            self.add(host, 3306, is_routed=True)
        self.add_requests(host, 3306, _REQUESTS_PER_SECOND)

    def _use_session(self, host: str, port: int, account: int, *, is_routed: bool, is_pooled: bool) -> None:
        self._thread.opened = time.monotonic()
        super()._use_session(host, port, account, is_routed=is_routed, is_pooled=is_pooled)
        del self._thread.opened

    def _write(self, cursor, server_id: int, account: int, is_routed: bool, is_pooled: bool) -> None:
        began = time.monotonic()
        super()._write(cursor, server_id, account, is_routed, is_pooled)
        if is_pooled:
            self.last_uses[account] = _Use(self._thread.opened, began, server_id)

    def _is_due(self, pause: float | None = None) -> bool:
        end = getattr(self._thread, "opened", math.inf) + _SESSION_SECONDS
        return super()._is_due(pause) and time.monotonic() < end


@dataclass(frozen=True, slots=True)
class Impact:
    """What the application has noticed during a step."""

    commits: int
    longest_stall: float
    stall_end: str
    errors: Counter[str]
    excused: int
    """Further errors, which came with a new file for HAProxy."""

    def __str__(self) -> str:
        stall = f"longest stall {self.longest_stall:.1f} s (at {self.stall_end})"
        lines = [f"{self.commits} commits, {stall}, {self.errors.total()} errors"]
        if self.excused:
            lines[0] += f", and {self.excused} from HAProxy's new file"
        lines += [f"{count} times {text}" for text, count in self.errors.most_common(5)]
        return "\n    ".join(lines)


class Writers:
    """An application with a pool, and with requests that connect each time. It repeats no write, and can be moved."""

    def __init__(self) -> None:
        self._all: list[_Sessions] = []
        self._excused: set[Failure] = set()

    @property
    def commits(self) -> list[Commit]:
        return [commit for sessions in self._all for commit in sessions.commits]

    def move_to(self, host: str) -> None:
        self.end()
        self._all.append(_Sessions(host, 1 + len(self._all) * _ENTRIES_PER_ADDRESS))
        self._all[-1].resume()
        self.wait_for_commit()

    def end(self) -> None:
        for sessions in self._all:
            sessions.end()

    def wait_for_commit(self) -> Commit:
        """Wait until a commit that begins from now on is confirmed."""
        now = time.monotonic()
        commit = wait_for(
            lambda: self._all[-1].first_routed(now),
            what="a confirmed commit",
            seconds=60,
            every=0.2,
            explain=lambda: self._all[-1].failures[-3:],
        )
        assert commit is not None
        return commit

    def wait_for_pool(self, server: Database) -> None:
        """Wait until all sessions of the pool use that server. Only a cut takes one away from a former primary."""
        now, server_id = time.monotonic(), server.machine.number
        self._wait_for_uses(lambda use: use.began > now and use.server_id == server_id, f"the pool at {server.address}")

    @contextmanager
    def losing_sessions(self) -> Iterator[None]:
        """Wait afterwards until the pool has only new sessions, and excuse one cut for each."""
        began = time.monotonic()
        yield
        self._wait_for_uses(lambda use: use.opened > began, "the end of the pool's old sessions")
        failures = [each for each in self._all[-1].failures if each.at > began]
        self._excused.update([e for e in failures if e.had_session][:_SESSIONS])

    def _wait_for_uses(self, is_wanted: Callable[[_Use], bool], what: str) -> None:
        uses = self._all[-1].last_uses
        wait_for(
            lambda: sum(map(is_wanted, list(uses.values()))) == _SESSIONS,
            what=what,
            seconds=60,
            every=0.2,
            explain=lambda: uses,
        )

    def impact_since(self, began: float) -> Impact:
        """Sum up the time since `began`, in which at least one commit must have been confirmed."""
        times = sorted(commit.ended for commit in self.commits if commit.ended > began)
        is_first = len(times) == len(self.commits)
        gaps = itertools.pairwise([times[0] if is_first else began, *times])
        waits = [(commit.began, commit.ended) for commit in self.commits if commit.began > began]
        stall, end = max((later - earlier, later) for earlier, later in (*gaps, *waits))
        stall_end = time.strftime("%T", time.localtime(time.time() - time.monotonic() + end))
        failures = [failure for sessions in self._all for failure in sessions.failures if failure.at > began]
        errors = Counter(failure.text for failure in failures if failure not in self._excused)
        return Impact(len(times), stall, stall_end, errors, len(failures) - errors.total())

    def check(self, servers: Sequence[Database]) -> None:
        """Pause, and check that the servers have every confirmed row and equal tables."""
        sessions = self._all[-1]
        sessions.pause()
        try:
            wait_for(lambda: not sessions.waiting, what="the end of the last commits")
            wait_for(
                lambda: not self._differences(servers),
                what="equal servers with every confirmed row",
                every=0.5,
                tolerate=(CommandError,),  # a new replica may not have the tables yet
                explain=lambda: "\n".join(self._differences(servers)),
            )
        finally:
            sessions.resume()

    def _differences(self, servers: Sequence[Database]) -> list[str]:
        confirmed = {commit.entry for commit in self.commits}
        found, checksums = [], {}
        for server in servers:
            if missing := confirmed - set(map(int, server.query("SELECT id FROM shop.ledger"))):
                found.append(f"{server.address} lacks {len(missing)} confirmed rows")
            rows = server.query("CHECKSUM TABLE shop.ledger, shop.accounts, shop.orders")  # NULL for a missing table
            checksums[server.address] = tuple(rows)
        if len(set(checksums.values())) > 1:
            found.append(f"the checksums differ: {checksums}")
        return found
