"""Polls the source and the other known servers, in parallel with the receiver's sessions.

This lets the relay switch to a server that was promoted while its source hangs or has become
read-only, and notice a former source that keeps committing. `decision` decides; this module only
tracks the source's health and sets the polling intervals.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus import log
from kingbus.binlog.gtid import GtidSet
from kingbus.broadcast import Broadcast
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.problems import Problem
from kingbus.relay.channel_log import ChannelLog
from kingbus.servers.group import candidates_of, members_of
from kingbus.servers.server_info import SourceInfo, SourceRefusedError, replica_word
from kingbus.source.choice.codes import Code
from kingbus.source.choice.decision import (
    Context,
    Decision,
    Former,
    Health,
    awaits_promotion,
    is_on_purpose,
    takes_writes,
)
from kingbus.source.choice.flavors import sets_of
from kingbus.source.choice.flavors.server_sets import own_of
from kingbus.source.choice.inquiry import Examined, Inquiry, Login
from kingbus.source.choice.records import SourceRecords
from kingbus.source.monitor.login_check import PRIVILEGE_SECONDS, LoginCheck
from kingbus.state.choice import FAILOVER
from kingbus.texts import shell_word

_log = log.get_logger("receiver")

FAILURES_MAX: Final = 3
"""Attempts in a row without an answer, after which the source counts as lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """Seconds; tests set shorter ones."""

    source: float = 10.0
    """Between polls of the source's address while it is healthy."""
    others: float = 3.0
    troubled: float = 0.5
    refused: float = 60.0
    """After a refused login, since many of them may lock the account."""
    doubt: float = 3.0
    """A source that is silent for so long is doubtful, and a relay that receives nothing while
    another server has more is stalled."""
    lost: float = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionState:
    """The state of the receiver's connection to the chosen source."""

    is_running: bool = False
    is_quiet: bool = False
    """The source has just said that it has nothing more."""
    silent_seconds: float = 0.0
    failures: int = 0
    """Consecutive attempts that did not lead to a session."""
    unanswered: int = 0
    """How many of the most recent ones got no answer."""
    read_only: bool = False


@dataclass(slots=True, kw_only=True)
class Commits:
    """A server's own transactions, as seen by polling it."""

    first: GtidSet
    latest: GtidSet
    seen_at: float
    settled: GtidSet = field(default_factory=GtidSet)
    """Those after the first poll that have had time to reach the relay."""

    def note(self, own: GtidSet, *, now: float, delay: float) -> None:
        if now - self.seen_at >= delay:
            self.settled, self.latest, self.seen_at = self.latest.subtract(self.first), own, now


class Monitor:
    """For one channel; `run` it while the receiver is started on the leader."""

    def __init__(
        self,
        *,
        relay: ChannelLog,
        inquiry: Inquiry,
        records: SourceRecords,
        link: Callable[[], SessionState],
        is_full: Callable[[], bool],
        changed: Callable[[], None],
        pace: Pace,
    ) -> None:
        """`changed` is called when another source was chosen. While the reserve `is_full`, a
        stalled receiver is not blamed on any server.
        """
        self._relay = relay
        self._inquiry = inquiry
        self._records = records
        self._link = link
        self._is_full = is_full
        self._changed = changed
        self._pace = pace
        self._woken = Broadcast()
        self._config: SourceConfig | None = None
        self._source: Examined | None = None
        """The last poll of the chosen server."""
        self._has_replicated = False
        """Whether any poll has found its replication running."""
        self._seen: dict[str, Examined] = {}
        """The last poll of each address that did not lead to the chosen server."""
        self._ahead_since: dict[str, tuple[float, int]] = {}
        """Since when a server has had more than the relay, and how much the relay had then."""
        self._commits: dict[str, tuple[str, Commits]] = {}
        """By address, with the uuid of the server there."""
        self._login: tuple[SourceConfig | None, LoginCheck] | None = None
        """With the stored configuration, whose password it is about."""
        self._other_logins: dict[str, LoginCheck] = {}
        """The same password at the other servers, by address."""

    def wake(self) -> None:
        """Something has happened to the source: poll at once."""
        self._woken.notify()

    def forget(self) -> None:
        """Another source was chosen, so all that was seen is out of date."""
        self._source = self._login = None
        self._has_replicated = False
        self._seen.clear()
        self._ahead_since.clear()
        self._commits.clear()
        self.wake()

    def logged_in(self) -> None:
        """A session has begun, so an earlier refusal is out of date."""
        self._login = None

    def _login_check(self) -> LoginCheck:
        """The check of the stored password; storing one begins a new check."""
        stored, now = self._relay.state.source_config, trio.current_time()
        if self._login is None or self._login[0] is not stored:
            was_refused = self._login is not None and self._login[1].refusal is not None
            privilege_at = now if was_refused else now + PRIVILEGE_SECONDS
            check = LoginCheck(retry_seconds=self._pace.refused, privilege_at=privilege_at)
            self._login = stored, check
            self._other_logins.clear()
        return self._login[1]

    def _other_login(self, address: str) -> LoginCheck:
        new = LoginCheck(retry_seconds=self._pace.refused, privilege_at=float("inf"))
        return self._other_logins.setdefault(address, new)

    # -- what was seen ------------------------------------------------------------------------

    def health(self, config: SourceConfig) -> Health:
        """The health of the chosen source."""
        link, choice = self._link(), self._records.choice(config)
        if link.unanswered >= FAILURES_MAX or link.silent_seconds >= self._pace.lost:
            return "lost"
        seen = self._source
        info = seen.report.info if seen is not None else None
        is_member = bool(members_of(config, self._relay.state.source))
        has_led = not choice.is_replica and not is_member
        is_loop = seen is not None and seen.decision.code == Code.LOOP
        if is_loop or (has_led and info is not None and info.replication == "running"):
            return "demoted"
        is_failing = not link.is_running and seen is not None and not seen.decision.pulls
        if link.failures or is_failing or link.silent_seconds >= self._pace.doubt:
            return "doubtful"
        should_lead = not is_member and (has_led or choice.reason == FAILOVER)
        return "doubtful" if link.read_only and should_lead else "working"

    def problems(self) -> Iterator[Problem]:
        """What is wrong at the servers, other than what keeps the receiver from pulling."""
        config = self._config
        if config is None:
            return
        for address, seen in self._seen.items():
            if seen.decision.is_divergence:  # its other faults matter only once it is needed
                yield divergence(address, seen.decision)
        yield from self._demotion(config)
        address = self._records.choice(config).address
        if self._link().is_running and (refusal := self._login_check().problem(address)):
            yield refusal

    def _demotion(self, config: SourceConfig) -> Iterator[Problem]:
        link, choice, seen = self._link(), self._records.choice(config), self._source
        if not link.is_running or members_of(config, self._relay.state.source):
            return
        info = seen.report.info if seen is not None else None
        is_attached = seen is not None and seen.report.is_attached
        is_fed = info is not None and info.replication == "running" and not is_attached
        is_loop = seen is not None and seen.decision.code == Code.LOOP
        promote = f"kingbus source failover --to {shell_word(choice.address)} --promote USER"
        if awaits_promotion(choice) and link.read_only and not is_fed:
            yield Problem(
                code="not-promoted",
                subject=choice.address,
                text=f"the new source {choice.address} is still read-only",
                action=promote,
            )
        elif is_loop or (link.read_only and not choice.is_replica):
            now = "a replica of the relay" if is_loop else "read-only"
            is_replica = is_attached or is_fed
            back = f"`{promote}`" if is_replica else "at the source: `SET GLOBAL read_only = OFF`"
            yield Problem(
                code="demoted",
                is_mild=is_fed and not config.semi_sync,
                subject=choice.address,
                text=f"the source {choice.address} is {now} now",
                action="If another server has been promoted: `kingbus source failover --to "
                f"HOST:PORT`. Otherwise make this one the primary again, {back}",
            )
        elif link.read_only and config.semi_sync:
            yield Problem(
                code="semi-sync-off",
                subject=choice.address,
                text=f"confirmed commits are not safe: the source {choice.address} is a replica",
                action="Pull from the primary: `kingbus source failover --to HOST:PORT`. Or do "
                "without semi-sync: `kingbus source stop`, `kingbus source set --no-semi-sync`, "
                "`kingbus source start`",
            )
        elif link.read_only and info is not None and self._has_stopped(info):
            yield Problem(
                code="not-replicating",
                subject=choice.address,
                text=f"the source {choice.address} is a replica whose replication is stopped",
                action=f"at the source: START {replica_word(info)}",
                advice=f"at the source: `START {replica_word(info)}`. Or find another source: "
                "`kingbus source candidates`",
            )

    def _has_stopped(self, info: SourceInfo) -> bool:
        """Without REPLICATION CLIENT, stopped replication looks like none at all."""
        has_replicated = self._has_replicated or bool(info.applied.last)
        return info.replication == "stopped" or (info.replication == "unseen" and has_replicated)

    def reasons(self) -> Iterator[str]:
        """Why the other servers that answer are not taken."""
        for seen in self._seen.values():
            if not seen.decision.pulls and seen.report.info is not None:
                yield seen.decision.text_about(seen.report.address)

    # -- polling ------------------------------------------------------------------------------

    async def run(self, config: SourceConfig) -> None:
        """Never returns. Each address has a task of its own, so that a slow one delays no other."""
        self._config = config
        watched: set[str] = set()
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    for address in self._addresses(config):
                        if address not in watched:
                            watched.add(address)
                            nursery.start_soon(self._watch, config, address, watched)
                    await self._pause(self._pace.others)
        finally:
            self._config = None
            self.forget()

    def _addresses(self, config: SourceConfig) -> list[str]:
        chosen = self._records.choice(config).address
        return list(dict.fromkeys([chosen, *candidates_of(config, self._relay.state.source)]))

    async def _pause(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._woken.wait()

    async def _watch(self, config: SourceConfig, address: str, watched: set[str]) -> None:
        pace = self._pace
        await self._pause(pace.troubled)  # the receiver goes first
        while address in self._addresses(config):
            choice = self._records.choice(config)
            if self._is_due(config, choice, address):
                with contextlib.suppress(KingbusError):  # leadership is lost, or the choice is old
                    is_refused = (await self._poll(config, choice, address)).code == Code.REFUSED
                    if is_refused and address != choice.address:
                        await trio.sleep(pace.refused)
            if self.health(config) != "working" or address in self._ahead_since:
                await trio.sleep(pace.troubled)
            else:
                is_awaited = address != choice.address or self._source is None
                await self._pause(pace.others if is_awaited else pace.source)
        watched.discard(address)
        self._commits.pop(address, None)
        self._seen.pop(address, None)
        self._other_logins.pop(address, None)

    def _is_due(self, config: SourceConfig, choice: SourceChoice, address: str) -> bool:
        is_working = self.health(config) == "working"
        if self._is_full():
            return False
        check = self._login_check()
        if address == choice.address:
            # While the receiver connects, it sees for itself, and the user may have one connection.
            return self._link().is_running and trio.current_time() >= check.retry_at
        is_early = trio.current_time() < self._other_login(address).retry_at
        if is_working and check.is_denied and is_early:
            return False  # the new password has been replicated there, and so has the lock's limit
        is_member = address in members_of(config, self._relay.state.source)
        if is_working and is_member:
            self._seen.pop(address, None)  # what it said while the source failed is out of date
            return False
        return not is_working or self._source is not None

    async def _poll(self, config: SourceConfig, choice: SourceChoice, address: str) -> Decision:
        check = self._login_check()
        registers = address == choice.address and trio.current_time() >= check.privilege_at
        seen = await self._inquiry.examine(
            Login(config=config, address=address),
            lambda: self._context(config, address),
            waits=False,
            registers=registers,
        )
        now, decision, info = self._records.choice(config), seen.decision, seen.report.info
        if (now.address, now.server_uuid) != (choice.address, choice.server_uuid):
            return decision
        if address != choice.address:
            check = self._other_login(address)
        _note_login(check, seen, with_privilege=registers)
        is_other = info is not None and info.server_uuid.lower() != choice.server_uuid
        if address == choice.address and not is_other:
            self._source = seen
            self._has_replicated |= info is not None and info.replication == "running"
            self._seen.pop(address, None)
        else:
            self._note(seen)
        if decision.differs is not None and (is_other or address != choice.address):
            await self._records.remember(decision.differs)
        if decision.pulls:
            await self._records.follow(seen.known, seen.report, decision)
        if decision.action == "change":
            _log.warning("changing the source", source=address, because=decision.code.value)
            self._changed()
        return decision

    def _note(self, seen: Examined) -> None:
        address, info, decision = seen.report.address, seen.report.info, seen.decision
        before = self._seen.get(address)
        if decision.action == "stop" and (before is None or before.decision.code != decision.code):
            _log.warning(decision.text, code=decision.code.value)
        self._seen[address] = seen
        if info is not None:
            self._note_commits(address, info)
        more = None
        if info is not None and self._link().is_quiet:
            known = seen.known
            more = sets_of(info).never_received(known.executed.union(known.before_start))
            more = more.subtract(known.accepted)
            is_former = any(
                old.server_uuid == info.server_uuid.lower() for old in known.choice.retired
            )
            if not (is_former or takes_writes(info, is_attached=seen.report.is_attached)):
                more = more.subtract(own_of(info, more))  # errant ones are no reason to go there
        has = self._relay.state.executed.count()
        if not more or not (is_on_purpose(seen.known) or self._link().read_only):
            self._ahead_since.pop(address, None)
        elif address not in self._ahead_since or self._ahead_since[address][1] != has:
            self._ahead_since[address] = trio.current_time(), has

    def _note_commits(self, address: str, info: SourceInfo) -> None:
        own, now = own_of(info, info.gtid_executed), trio.current_time()
        uuid, commits = self._commits.get(address, ("", None))
        if commits is None or uuid != info.server_uuid:
            self._commits[address] = info.server_uuid, Commits(first=own, latest=own, seen_at=now)
        else:
            commits.note(own, now=now, delay=self._pace.doubt)

    def _context(self, config: SourceConfig, address: str) -> Context:
        health, former = self.health(config), None
        if self._source is not None and health != "lost":
            report = self._source.report
            info = report.info if self._link().is_running else None
            former = Former(address=report.address, info=info, is_attached=report.is_attached)
        since, had = self._ahead_since.get(address, (0.0, -1))
        is_long = trio.current_time() - since >= self._pace.doubt
        is_known = address in self._commits
        return Context(
            health=health,
            resumes=self._link().is_running,  # its own session shows the source's history
            is_stalled=is_long and had == self._relay.state.executed.count(),
            has_committed=self._commits[address][1].settled if is_known else GtidSet(),
            former=former,
        )


def _note_login(check: LoginCheck, seen: Examined, *, with_privilege: bool) -> None:
    failure = seen.report.failure
    if isinstance(failure, SourceRefusedError):
        if check.refusal is None:
            _log.warning(
                "a server refuses new logins", address=seen.report.address, reason=str(failure)
            )
        check.refused(failure, trio.current_time())
    elif failure is None:
        check.accepted(trio.current_time(), with_privilege=with_privilege)


def divergence(address: str, decision: Decision) -> Problem:
    """The remedies may lose data, so the action has all of them."""
    text = decision.text_about(address)
    return Problem(code=decision.problem, subject=address, text=text, action=decision.advice)
