"""The callbacks through which the admin API reads a running node's health: its problems, certificates, disk state and
resource usage, and what the features add to the status.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from kingbus.admin.api.schema import Data
from kingbus.admin.status.models import CopyData, MeasuresData, ProxyData, ProxyReport, RecoveryData
from kingbus.base.problems import Problem
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.cluster.storage.at_rest import LogEncodingStatus
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHealthCallbacks:
    """Callbacks that report the condition of a running node. Each returns the current value."""

    problems: Callable[[], Iterable[Problem]]
    """Returns the problems that an operator should look at."""
    get_certificate_states: Callable[[], Iterable[CertificateState]]
    """A function that returns the state of the TLS certificates that this node uses."""
    measures: Callable[[], MeasuresData | None]
    """A function that returns this node's resource usage, such as open files, free disk space and disk
    write latency.
    """
    get_data_copy_progress: Callable[[], CopyData | None]
    """A function that returns the progress of catching up by copying another node's data files, or None if this node is
    not doing so.
    """
    get_replica_login_attempts: Callable[[], Iterable[ReplicaAttachAttempt]]
    """A function that returns the recent attempts of replicas to log in to this node, both accepted and refused."""
    get_disk_write_error: Callable[[], str]
    """A function that returns why this node cannot write to its disk, or an empty string if it can."""
    get_log_damage: Callable[[], str]
    """A function that describes any known corruption of this node's Raft log or its index, or returns an
    empty string.
    """
    get_shared_keys: Callable[[], Mapping[str, str]]
    """Returns the digests of this node's values for the keys that must agree."""
    get_storage_encoding: Callable[[], LogEncodingStatus | None]
    """A function that returns how this node compresses and encrypts its Raft log on disk."""


@dataclass(eq=False, slots=True, kw_only=True)
class StatusAdditions:
    """The parts of the status replies that the features fill in."""

    list_recoveries: Callable[[], Sequence[RecoveryData]] = tuple
    read_archive: Callable[[], Awaitable[Data | None]] | None = None
    member_problems: Callable[[], Iterable[Problem]] = tuple
    """Lists the problems of this node that only the cluster's status shows."""
    report_proxies: Callable[[], ProxyReport] = ProxyReport
    describe_proxies: Callable[[Mapping[str, ProxyReport]], Awaitable[list[ProxyData]]] | None = None
    """Combines the members' reports, which are by name."""
