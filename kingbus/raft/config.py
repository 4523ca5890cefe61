"""The parameters of one Raft node, and their validation.

Times are counted in ticks, whose length only the host knows. The random generator is passed in:
with the same generator and the same inputs a node always does the same.
"""

import random
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

from kingbus.errors import ConfigError, ConfigProblem
from kingbus.raft.storage import Storage
from kingbus.raft.types import NO_LIMIT, NONE, STORAGE_THREADS


class Logger(Protocol):
    """The logger to which the Raft core writes. `logging.Logger` implements this protocol."""

    def debug(self, msg: str, /, *args: object) -> None: ...
    def info(self, msg: str, /, *args: object) -> None: ...
    def warning(self, msg: str, /, *args: object) -> None: ...
    def error(self, msg: str, /, *args: object) -> None: ...


class SilentLogger:
    """A logger that ignores everything."""

    def debug(self, msg: str, /, *args: object) -> None:
        """Discard the message."""

    def info(self, msg: str, /, *args: object) -> None:
        """Discard the message."""

    def warning(self, msg: str, /, *args: object) -> None:
        """Discard the message."""

    def error(self, msg: str, /, *args: object) -> None:
        """Discard the message."""


class ReadOnlyOption(Enum):
    """How a leader confirms that it still leads before it answers a read-index request."""

    SAFE = "safe"
    """The leader confirms its leadership by a round of heartbeats to a quorum."""
    LEASE_BASED = "lease-based"
    """The leader relies on its lease. This needs `check_quorum`, and clocks that do not drift
    apart.
    """


@dataclass(slots=True, kw_only=True)
class RaftConfig:
    """The settings of one Raft node. Sizes are in bytes, and times are in ticks of the caller's
    clock.
    """

    id: int
    storage: Storage
    random: random.Random
    """The random generator that varies election timeouts. Each node needs its own seed, because
    otherwise all nodes would start elections at once.
    """
    election_tick: int = 10
    """The number of ticks without a leader before an election. The actual timeout is random, from
    this value up to twice this value.
    """
    heartbeat_tick: int = 1
    """The number of clock ticks between two heartbeats of the Raft leader."""
    applied: int = 0
    """The index of the last Raft log entry that was applied before this start. Entries up to this
    index are not applied again.
    """
    conf_index: int = 0
    """The Raft log index at which the stored membership (`ConfState`) took effect, if that index is
    above `applied`.
    """
    async_storage_writes: bool = False
    max_size_per_msg: int = 1 << 20
    """The maximum bytes of log entries in one append message. The limit keeps a rejected message or
    a slow connection cheap.
    """
    max_entries_per_msg: int = 0
    """The maximum number of Raft log entries in one append message. 0 means no limit.

    For flow control, a message with this many entries counts as `max_size_per_msg` bytes. Sending
    many small entries to one peer therefore never keeps the leader from the other peers for long.
    """
    max_committed_size_per_ready: int = 0
    """The limit, in bytes, for the committed entries that are being applied. 0 means
    `max_size_per_msg`.
    """
    max_uncommitted_entries_size: int = 0
    """The leader refuses proposals while more than this many bytes of entries are uncommitted. 0
    means no limit.
    """
    max_inflight_msgs: int = 256
    """Maximum number of unacknowledged append messages to one peer."""
    max_inflight_bytes: int = 0
    """The maximum bytes of log entries that may be sent to one peer without an acknowledgement. 0
    means no limit.
    """
    check_quorum: bool = False
    """Whether the leader steps down without a quorum, and followers of an active leader refuse to
    vote.
    """
    pre_vote: bool = False
    """Whether a node first asks the others if it could win an election, before it raises its term
    and starts one.
    """
    read_only_option: ReadOnlyOption = ReadOnlyOption.SAFE
    disable_proposal_forwarding: bool = False
    disable_conf_change_validation: bool = False
    step_down_on_removal: bool = False
    """Whether a Raft leader steps down when it applies a membership change that removes it or makes
    it a learner.
    """
    logger: Logger = field(default_factory=SilentLogger)

    def __post_init__(self) -> None:
        """Validate the settings, raising ConfigError with every problem, and resolve the limits
        that are 0.
        """
        problems = [
            ConfigProblem(key=f"raft.{key}", message=message, invalid_value=getattr(self, key))
            for key, message, wrong in (
                (
                    "id",
                    "must be a positive 64-bit number, and not a storage task's",
                    self.id <= NONE or self.id >= NO_LIMIT or self.id in STORAGE_THREADS,
                ),
                ("heartbeat_tick", "must be greater than 0", self.heartbeat_tick <= 0),
                (
                    "election_tick",
                    "must be greater than heartbeat_tick",
                    self.election_tick <= self.heartbeat_tick,
                ),
                ("applied", "must not be negative", self.applied < 0),
                ("max_size_per_msg", "must not be negative", self.max_size_per_msg < 0),
                ("max_entries_per_msg", "must not be negative", self.max_entries_per_msg < 0),
                (
                    "max_committed_size_per_ready",
                    "must not be negative",
                    self.max_committed_size_per_ready < 0,
                ),
                (
                    "max_uncommitted_entries_size",
                    "must not be negative",
                    self.max_uncommitted_entries_size < 0,
                ),
                ("max_inflight_msgs", "must be greater than 0", self.max_inflight_msgs <= 0),
                (
                    "max_inflight_bytes",
                    "must be 0 or at least max_size_per_msg",
                    self.max_inflight_bytes < 0
                    or 0 < self.max_inflight_bytes < self.max_size_per_msg,
                ),
                (
                    "read_only_option",
                    "lease-based needs check_quorum",
                    self.read_only_option is ReadOnlyOption.LEASE_BASED and not self.check_quorum,
                ),
            )
            if wrong
        ]
        if problems:
            raise ConfigError(problems)
        if self.max_entries_per_msg == 0:
            self.max_entries_per_msg = NO_LIMIT
        if self.max_committed_size_per_ready == 0:
            self.max_committed_size_per_ready = self.max_size_per_msg or 1
        if self.max_uncommitted_entries_size == 0:
            self.max_uncommitted_entries_size = NO_LIMIT
