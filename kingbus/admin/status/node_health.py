"""The callbacks through which the admin API reads a running node's health: its problems,
certificates, disk state and resource usage.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kingbus.admin.api.replies import CopyData, MeasuresData
from kingbus.problems import Problem
from kingbus.replicas.attempts import ReplicaAttachAttempt
from kingbus.security.reloaded_files import CertificateState
from kingbus.storage.at_rest import LogEncodingStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeHealth:
    """Callbacks that report the condition of a running node. Each returns the current value."""

    problems: Callable[[], Iterable[Problem]] = tuple
    """Returns the problems that an operator should look at."""
    certificates: Callable[[], Iterable[CertificateState]] = tuple
    """Returns the certificates in use."""
    measures: Callable[[], MeasuresData | None] = lambda: None
    """Returns the measurements of this node's machine."""
    get_data_copy_progress: Callable[[], CopyData | None] = lambda: None
    """A function that returns the progress of catching up by copying another node's data files, or
    None if this node is not doing so.
    """
    get_replica_login_attempts: Callable[[], Iterable[ReplicaAttachAttempt]] = tuple
    """A function that returns the recent attempts of replicas to log in to this node, both accepted
    and refused.
    """
    get_disk_write_error: Callable[[], str] = str
    """Returns why the disk accepts no new data, or an empty string."""
    get_log_damage: Callable[[], str] = str
    """Returns a description of any known damage to the log or its index, or an empty string."""
    get_storage_encoding: Callable[[], LogEncodingStatus | None] = lambda: None
    """Returns how the log is compressed and encrypted on disk."""
