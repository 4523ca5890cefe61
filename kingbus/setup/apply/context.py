"""What the steps of one `setup apply` share."""

from collections.abc import Callable, Collection
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.readiness.shortfalls import CheckedFeature
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.setup_site import UnguardedSiteNote
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.setup.apply.plan import Plan
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import SetupError, Site
from kingbus.setup.prepare.survey import Server
from kingbus.setup.running.nodes import SiteNodes, may_pass
from kingbus.setup.running.state import SiteState

WAIT_SECONDS_MAX: Final = 90.0
"""For a node's start, and for a guard, which may take a minute to repeat a refused login."""
PULL_SECONDS_MAX: Final = 30.0
REPEATS_MAX: Final = 2


@dataclass
class Context:
    """The site and the operator's wishes. Whatever takes a context blocks, and raises KingbusError."""

    site: Site
    nodes: SiteNodes
    operator: OperatorAccount
    report: Callable[[str], None]
    goal: CheckedFeature
    path: Path
    pending: Folder | None
    """The folder at `path`, if it has changes or new secrets."""
    copy_command: str
    no_promote: Collection[str]
    state: SiteState = field(init=False)
    plan: Plan = field(init=False)
    notes: list[str] = field(default_factory=list)
    undo: ExitStack = field(default_factory=ExitStack)
    """Takes back a first start, until the relay pulls."""

    @property
    def primary(self) -> Server:
        return next(each.survey for each in self.state.servers if each.address == self.plan.primary)

    def loop(self, seconds: float = WAIT_SECONDS_MAX, pause: float = 0.2, quiet: float = 10.0) -> PollingLoop:
        return PollingLoop(self.nodes, seconds, self.report, pause=pause, quiet=quiet)

    def wait(self, turn: Callable[[], str | None], seconds: float = WAIT_SECONDS_MAX, pause: float = 0.2) -> None:
        wait_or_refuse(self.loop(seconds, pause), turn)

    def await_pull(self) -> None:
        def turn() -> str | None:
            status = self.nodes.api.get_binlog_syncer_status()
            if status["status"] == "running" and status["keeps_instances"]:
                return None
            return f"the relay does not pull: {status['error'] or status['status']}"

        self.wait(turn, PULL_SECONDS_MAX)

    def repeat(self, step: Callable[[], list[str]]) -> list[str]:
        """Run a step and return its notes. Try again if, say, a change of leader has undone it."""
        for _ in range(REPEATS_MAX):
            try:
                return step()
            except KingbusError as error:
                if not may_pass(self.nodes, error):
                    raise
                self.report(f"trying again: {error}")
            self.await_pull()
        return step()

    def note(self, notes: list[str]) -> None:
        """Keep the notes that the guards, the `.after.cnf` files and the reminders leave open."""
        is_guarded = self.goal is CheckedFeature.FAILOVER
        self.notes += [each for each in notes if not (is_guarded and isinstance(each, UnguardedSiteNote))]


def wait_or_refuse(loop: PollingLoop, turn: Callable[[], str | None], hint: str = "") -> None:
    """Repeat `turn` until it returns None, or raise SetupError with what it was last waiting for."""
    try:
        loop.run(turn)
    except DeadlinePassedError as error:
        raise SetupError(str(error), hint=hint or "mend that, and repeat this command") from error
