"""The state of the model. All values are immutable and hashable, so equal states are merged."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

from kingbus.admin.health.next_step import Plan
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.cli.features import registered
from kingbus.failover.guard import rule
from kingbus.failover.guard.readiness import assess_failover_readiness
from kingbus.failover.guard.witness import CommitSafety, SemiSyncEvidence
from kingbus.failover.promotion.observations import PromotionStepKind
from kingbus.failover.shared.observations import PromotionRecord
from kingbus.mysql.servers.facts import ServerDurabilityReport
from kingbus.relay.state import instances, suspects
from kingbus.relay.state.failover_obstacles import FailoverObstacle

registered()  # the features add their problems

ADDRESSES: Final = ("db1:3306", "db2:3306", "db3:3306")
NAMES: Final = ("db1", "db2", "db3")
SERVERS: Final = range(len(ADDRESSES))
RELAY: Final = len(ADDRESSES)
"""Stands for the relay among the holders of a transaction."""
EVERYBODY: Final = frozenset({*SERVERS, RELAY})
RELAY_ADDRESS: Final = "relay:3390"
RELAY_UUID: Final = "00000000-0000-0000-0000-000000003390"
LEAVING: Final = "leaving:3390"
REMOVED: Final = "removed:3390"
FORGOTTEN: Final = "forgotten:3390"
"""A removed node whose replica knows only its address, as after a restart."""
OURS: Final = frozenset({RELAY_ADDRESS, RELAY_UUID, LEAVING, *ADDRESSES})
OPERATOR: Final = 0
"""The operator's index in `World.agents`. All other agents are guards."""

NOW: Final = 1000
"""The clock stands still. Time passes by moving what is remembered into the past."""
THIS_START: Final = 2
EARLIER_START: Final = 1
"""Every server shows `THIS_START`. A crash turns each note of its start into `EARLIER_START`."""
OTHER_START: Final = 3
"""Stands for a second earlier start, where two notes were about different ones."""


def note_sighting(record: bytes, sighting: ServerDurabilityReport) -> bytes:
    """Apply the real function to a serialized record, and drop the counter of marks."""
    choice = SourceChoice.FromString(record)
    suspects.note_sighting(choice, sighting)
    for each in choice.servers:
        each.suspect_number = 0
    return choice.SerializeToString(deterministic=True)


class Rules(NamedTuple):
    """The rules for guards and for suspect servers, which `mutants` makes defective."""

    decide: Callable[..., rule.Action]
    tend: Callable[..., rule.GuardAction]
    note_sighting: Callable[[bytes, ServerDurabilityReport], bytes] = note_sighting
    stays_closed: Callable[[SourceChoice], bool] = instances.stays_closed
    assess: Callable[..., tuple[CommitSafety, str]] = SemiSyncEvidence.assess
    note_view: Callable[..., SemiSyncEvidence] = SemiSyncEvidence.updated_with_safe_view
    is_current: Callable[[SemiSyncEvidence, float], bool] = SemiSyncEvidence.is_current


REAL_RULES: Final = Rules(rule.decide_failover, rule.decide_server_action)


@dataclass(frozen=True, eq=False, kw_only=True)
class Scenario:
    """A starting state, and the faults that may happen from there."""

    name: str
    faults: tuple[Callable[[World], Iterable[Step]], ...]
    invariants: tuple[Callable[[World], bool], ...] = ()
    """What must hold in every state of this scenario, beside the invariants of all scenarios."""
    faults_in_test: int = 2
    faults_in_drill: int = 2
    is_relay_slow: bool = False
    """Whether anything can happen between a source's return and the relay's next dump."""
    is_mariadb: bool = False
    option_file: frozenset[str] = frozenset({"read_only"})
    """The settings that are on after any server's start, unless SET PERSIST overrides them."""
    leftover_channel_at: int | None = None
    has_sightings: bool = False
    """Whether the record follows each server's restarts and filters; see `sightings`."""
    lax: tuple[int, ...] = ()
    """The servers without durable flushing. They need `has_sightings`."""
    has_guard_run: bool = True
    do_waits_last: bool = False
    """Whether commits that begin to wait do so for seconds before the next step."""
    has_stalls: bool = False
    """Whether guards may stall; see `stalls`."""
    assess_readiness: Callable[..., tuple[str, FailoverObstacle | None]] = assess_failover_readiness
    choose_step: Callable[..., Plan] | None = None
    """If set, the operator does what this function says; see `advice`."""
    guards: int = 1
    is_patient: bool = False
    cool_down: int = 0
    rules: Rules = REAL_RULES


class Server(NamedTuple):
    """One database server. `mysql` names the settings in `on`, `persisted` and `set_by_hand`."""

    is_up: bool = True
    on: frozenset[str] = frozenset()
    persisted: frozenset[tuple[str, bool]] = frozenset()
    set_by_hand: frozenset[str] = frozenset()
    channel: str = ""
    """The channel to the relay: "" for none, or running, stopped, refused, stuck or ended."""
    node: str = ""
    """Where that channel leads: "" for an ordinary node, or `LEAVING`, `REMOVED` or `FORGOTTEN`."""
    has_long_timeout: bool = False
    was_disturbed: bool = False
    """A guard has restarted the channel without need, or during a backup."""
    other_channel: str = ""
    """A channel to another server: "" for none, or leftover or running."""
    lags: bool = False
    is_cut: bool = False
    """The network between this server and the relay is down."""
    is_kept_read_only: bool = False
    """An operator has made the server read-only, and expects it to stay so."""
    is_kept_stopped: bool = False
    """An operator has stopped the channel, and expects it to stay so."""
    damage: str = ""
    """Why the server is unfit: "" if it is not, or rolled-back, wiped or stranger.

    `rare_faults` adds reset, dumped, unsynced, loading, seeding, backup and hanging.
    `stuck` adds stuck and frozen for a candidate, and hung for a source that cannot commit.
    """
    is_lax: bool = False
    has_filter: bool = False
    """A replication filter was set while the server ran, so a restart removes it."""
    lacks_rows: bool = False
    """Its GTIDs hide that it has crashed while it was lax, or has been seen with a filter."""
    has_unseen_crash: bool = False
    """It is lax, and its binary log shows a crash that nobody has reported yet."""
    wakes_as: Server | None = None
    """The server after the statement that hangs there."""

    @property
    def is_stuck(self) -> bool:
        return self.damage in {"stuck", "frozen", "hung"}

    @property
    def answers(self) -> bool:
        return self.is_up and self.damage != "frozen"


class Transaction(NamedTuple):
    """All transactions of one writer that have the same holders and the same outcome."""

    writer: int
    holders: frozenset[int]
    outcome: str
    """What the client knows: confirmed, waiting (for semi-sync), or unknown (disconnected)."""


class Run(NamedTuple):
    """What a running promotion remembers between its steps; see `promotion.runner.Promotion`."""

    candidate: int
    record: PromotionRecord | None = None
    former: str = ""
    done: frozenset[PromotionStepKind] = frozenset()
    abandons: bool = False
    was_unprotected: bool | None = None
    is_locked: bool = False
    is_calling_off: bool = False
    has_restarted: bool = False
    """The candidate of a guard has restarted, which ends the run."""


class Stall(NamedTuple):
    since: int
    safe_source: str
    """The source of an answer from the leader that the guard has found safe but not noted yet, or ""."""


class Agent(NamedTuple):
    """The operator or a guard."""

    is_running: bool = True
    unreachable: frozenset[int] = frozenset()
    """The servers to which this agent's network is down."""
    failed: frozenset[str] = frozenset()
    testimony: SemiSyncEvidence = SemiSyncEvidence()
    run: Run | None = None
    stall: Stall | None = None

    @property
    def is_awake(self) -> bool:
        return self.is_running and self.stall is None


class World(NamedTuple):
    scenario: Scenario
    servers: tuple[Server, ...]
    agents: tuple[Agent, ...]
    record: bytes
    """The relay's `SourceChoice`, serialized."""
    transactions: frozenset[Transaction] = frozenset()
    """Those that somebody lacks. The history that everybody has is left out."""
    is_relay_up: bool = True
    is_pulling: bool = True
    is_checked: bool = True
    """The relay has checked its record of safe commits since its last outage."""
    asks_for_semi_sync: bool = True
    exit: str = ""
    """The progress of the emergency exit: "", released (at the source) or complete."""
    restart: str = ""
    """The progress of a planned restart of the source: "", planned or begun."""
    was_hasty: bool = False
    """A guard has acted despite maintenance, its patience or its cool-down."""
    has_chosen_incomplete: bool = False
    """A promotion has changed the relay's source to a server that lacked rows."""
    witnesses: frozenset[int] = frozenset()
    """With `has_stalls`: the guards that have been awake throughout every outage.

    The exit leaves none, and neither does a source that is writable during an outage.
    """

    def with_server(self, index: int, server: Server | None = None, **changes: Any) -> Self:
        changed = (server or self.servers[index])._replace(**changes)
        return self._replace(servers=(*self.servers[:index], changed, *self.servers[index + 1 :]))

    def with_agent(self, index: int, **changes: Any) -> Self:
        changed = self.agents[index]._replace(**changes)
        return self._replace(agents=(*self.agents[:index], changed, *self.agents[index + 1 :]))

    def reaches(self, agent: int, server: int) -> bool:
        return self.servers[server].answers and server not in self.agents[agent].unreachable

    def relay_reaches(self, server: int) -> bool:
        return self.is_relay_up and self.servers[server].answers and not self.servers[server].is_cut

    def is_locked(self, server: int) -> bool:
        """Tell whether a running promotion holds its lock at this server. A stalled guard loses its lock."""
        return any(
            agent.run and not agent.stall and agent.run.candidate == server and self.reaches(index, server)
            for index, agent in enumerate(self.agents)
        )

    def only_at(self, holder: int, lacking: int) -> list[Transaction]:
        """List the transactions that one holder has and another lacks."""
        return [t for t in self.transactions if holder in t.holders and lacking not in t.holders]

    @property
    def guards(self) -> range:
        return range(OPERATOR + 1, len(self.agents))


class Step(NamedTuple):
    """A change of the world. The search assumes that an `actor` who can act will do so."""

    actor: str
    text: str
    world: World


def agent_name(agent: int) -> str:
    return "the operator" if agent == OPERATOR else f"guard {agent}"
