"""Defines and validates the settings of one Raft node.

Times are counted in clock ticks, whose length the calling code chooses. The random generator is passed in, so that a
node with the same seed and the same inputs always behaves identically.
"""

import random
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.raft.storage import Storage
from kingbus.raft.types import NO_LIMIT, NONE, STORAGE_THREADS


class Logger(Protocol):
    """The logging interface that the Raft state machine needs. The standard `logging.Logger` implements
    this protocol.
    """

    def debug(self, msg: str, /, *args: object) -> None: ...
    def info(self, msg: str, /, *args: object) -> None: ...
    def warning(self, msg: str, /, *args: object) -> None: ...
    def error(self, msg: str, /, *args: object) -> None: ...


class SilentLogger:
    """A logger that discards all messages. The Raft state machine uses it if no logger is configured."""

    def debug(self, msg: str, /, *args: object) -> None:
        """Discard a debug log message."""

    def info(self, msg: str, /, *args: object) -> None:
        """Discard an informational log message."""

    def warning(self, msg: str, /, *args: object) -> None:
        """Discard a warning log message."""

    def error(self, msg: str, /, *args: object) -> None:
        """Discard an error log message."""


class ReadOnlyOption(Enum):
    """The method by which a Raft leader makes sure that it is still the leader before it answers a linearizable read
    request (ReadIndex).
    """

    SAFE = "safe"
    """Before answering a linearizable read, the Raft leader sends heartbeats and waits until a majority has answered,
    which proves that it is still the leader.
    """
    LEASE_BASED = "lease-based"
    """The Raft leader answers linearizable reads at once, trusting that no other leader is elected within an election
    timeout. This needs `check_quorum`, and clocks that do not drift apart.
    """


@dataclass(slots=True, kw_only=True)
class RaftConfig:
    """The settings of one Raft node. Sizes are in bytes, and times are counted in calls of `RawNode.tick`."""

    id: int
    storage: Storage
    random: random.Random
    """The random generator that varies election timeouts. Each node needs its own seed, because otherwise all nodes
    would start elections at once.
    """
    election_tick: int = 10
    """The minimum number of clock ticks that a Raft follower waits without hearing from a leader before it starts an
    election. The actual timeout is random, from this value up to twice this value.
    """
    heartbeat_tick: int = 1
    """The number of clock ticks between two heartbeats of the Raft leader."""
    applied: int = 0
    """The index of the last Raft log entry that was applied before the node restarted. Entries up to this index are not
    applied again.
    """
    conf_index: int = 0
    """The index of the Raft log entry that produced the stored set of voters and learners. It matters only if it is
    above `applied`: membership changes up to this index are then not applied again.
    """
    async_storage_writes: bool = False
    max_size_per_msg: int = 1 << 20
    """The maximum bytes of Raft log entries in one AppendEntries message. The limit keeps the wasted work small if a
    follower rejects the message or its connection is slow.
    """
    max_entries_per_msg: int = 0
    """The maximum number of Raft log entries in one append message. 0 means no limit.

    For flow control, a message with this many entries counts as `max_size_per_msg` bytes. Sending many small entries to
    one peer therefore never keeps the leader from the other peers for long.
    """
    max_committed_size_per_ready: int = 0
    """The maximum bytes of committed Raft log entries that may be handed to the application and not yet reported as
    applied. 0 means the value of `max_size_per_msg`.
    """
    max_uncommitted_entries_size: int = 0
    """The Raft leader refuses a proposal that would raise the total size of its uncommitted log entries above this many
    bytes. 0 means no limit.
    """
    max_inflight_msgs: int = 256
    """The maximum number of AppendEntries messages that the Raft leader may send to one follower without an
    acknowledgement.
    """
    max_inflight_bytes: int = 0
    """The maximum bytes of Raft log entries that the leader may send to one follower without an acknowledgement. 0
    means no limit.
    """
    check_quorum: bool = False
    """Whether the Raft leader steps down if no majority has answered it for an election timeout.
    This also makes followers ignore vote requests while they still hear from their leader.
    """
    pre_vote: bool = False
    """Whether to use Raft's pre-vote: a node first asks the other voters if it could win an election, and raises its
    term and starts the election only if a majority agrees.
    """
    read_only_option: ReadOnlyOption = ReadOnlyOption.SAFE
    disable_proposal_forwarding: bool = False
    disable_conf_change_validation: bool = False
    step_down_on_removal: bool = False
    """Whether a Raft leader steps down when it applies a membership change that removes it or makes it a learner."""
    logger: Logger = field(default_factory=SilentLogger)

    def __post_init__(self) -> None:
        """Validate the Raft settings, and raise one ConfigError that lists every invalid setting.
        Then replace the limits that are 0 with their effective values, such as `NO_LIMIT`.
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
                ("election_tick", "must be greater than heartbeat_tick", self.election_tick <= self.heartbeat_tick),
                ("applied", "must not be negative", self.applied < 0),
                ("max_size_per_msg", "must not be negative", self.max_size_per_msg < 0),
                ("max_entries_per_msg", "must not be negative", self.max_entries_per_msg < 0),
                ("max_committed_size_per_ready", "must not be negative", self.max_committed_size_per_ready < 0),
                ("max_uncommitted_entries_size", "must not be negative", self.max_uncommitted_entries_size < 0),
                ("max_inflight_msgs", "must be greater than 0", self.max_inflight_msgs <= 0),
                (
                    "max_inflight_bytes",
                    "must be 0 or at least max_size_per_msg",
                    self.max_inflight_bytes < 0 or 0 < self.max_inflight_bytes < self.max_size_per_msg,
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
