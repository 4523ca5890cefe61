"""Reads this process's limit of open files, and derives from it how many connections each listening port may accept.

Some files are reserved, so that the Raft log can always open its next segment file. This module must not depend on how
a port enforces its limits.

With a limit of 16,384 files, replicas get 4096 connections, and the peer port and the admin API get 1024 each. From
22,100 files on, the named replication channels together get another 4096; below that they share the default channel's
connections. One client address can use three quarters of a port's connections. On a full port, a new client replaces
the connection that has been silent longest without logging in, or is refused.
"""

import resource
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kingbus.base.errors import KingbusError
from kingbus.base.net.connection_limits import OUT_OF_FILES_ERRNOS, ConnectionLimits

RESERVED_FILE_DESCRIPTORS = 192
"""The number of file descriptors that are kept free of client connections: 64 for the index database, 32 for reading
the Raft log, and the rest for connections to other members, the source server and the binlog archive.
"""

REPLICA_CONNECTIONS_MAX = 4096
"""The maximum number of replica connections, four times that of the largest known installation.
Each connection needs about 100 KiB of memory.
"""
# The port for traffic between cluster members accepts at most this many connections, which is far more than the largest
# possible cluster (64 members) needs.
PEER_CONNECTIONS_MAX = 1024
ADMIN_CONNECTIONS_MAX = 1024
METRICS_CONNECTIONS_MAX = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class PortConnectionLimits:
    """The connection limits of each port, derived from the process's limit of open files."""

    replicas: ConnectionLimits
    """The connection limits for replicas of the default replication channel. The replicas of all named channels
    together get a second allowance of the same size.
    """
    all_channels_replica_limits: ConnectionLimits
    """The limits on the total number of replica connections, across all replication channels."""
    peers: ConnectionLimits
    admin: ConnectionLimits
    metrics: ConnectionLimits

    @property
    def waiting_questions(self) -> int:
        """How many of the metrics port's connections waiting proxies may keep. A proxy has up to two.

        This is less than one address may use, so that monitoring has room even if it shares the proxies' address.
        """
        return self.metrics.total * 7 // 10

    @classmethod
    def from_open_files_limit(cls, open_files: int) -> Self:
        """Compute the connection limits of the replica, peer, admin API and metrics ports by dividing up `open_files`,
        the process's file descriptor limit.
        """
        free = max(open_files - RESERVED_FILE_DESCRIPTORS, open_files // 4)
        # Divide by two, because each connected replica needs two open files: its socket, and the log segment file from
        # which its events are read.
        replicas = max(4, free * 3 // 4 // 2)
        peers, admin = min(PEER_CONNECTIONS_MAX, free // 10), min(ADMIN_CONNECTIONS_MAX, free // 10)
        return cls(
            replicas=ConnectionLimits.from_total(min(REPLICA_CONNECTIONS_MAX, replicas)),
            all_channels_replica_limits=ConnectionLimits.from_total(replicas),
            peers=ConnectionLimits.from_total(max(4, peers)),
            admin=_http_connection_limits(max(4, admin)),
            metrics=_http_connection_limits(max(2, min(METRICS_CONNECTIONS_MAX, free // 4 - peers - admin))),
        )

    @classmethod
    def for_current_process(cls) -> Self:
        """Compute each port's connection limits from this process's current file descriptor limit (RLIMIT_NOFILE)."""
        return cls.from_open_files_limit(limit())


def _http_connection_limits(total: int) -> ConnectionLimits:
    """Return the connection limits for an HTTP port that accepts `total` connections. HTTP has no login phase, so all
    of them may be unauthenticated.
    """
    return ConnectionLimits(
        total=total, per_client_address=max(1, total * 3 // 4), unauthenticated_connections_max=total
    )


def raise_open_files_limit() -> int:
    """Raise this process's limit of open files to its maximum, as mysqld does, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            soft = hard
        # Keep the current file descriptor limit if raising it fails. Some operating systems reject the very value that
        # they report as the hard limit.
        except OSError, ValueError:
            pass
    return _replace_infinite_rlimit(soft)


def limit() -> int:
    """Return how many files this process may have open."""
    return _replace_infinite_rlimit(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def count_open_files() -> int | None:
    """Count this process's open file descriptors, or return None if /proc is unavailable. Listing /proc/self/fd may
    block for some milliseconds.
    """
    try:
        return sum(1 for _ in Path("/proc/self/fd").iterdir())
    except OSError:
        return None


def _replace_infinite_rlimit(limit: int) -> int:
    return limit if limit != resource.RLIM_INFINITY else 1 << 20


def add_open_files_hint(error: BaseException) -> None:
    """If `error` was caused by running out of file descriptors, set its hint to advise raising the limit. The error's
    own message may wrongly suggest a disk failure.
    """
    cause = error.__cause__
    if isinstance(error, KingbusError) and isinstance(cause, OSError) and cause.errno in OUT_OF_FILES_ERRNOS:
        error.hint = (
            "the limit of open files is reached, the disk is fine: raise it (ulimit -n, "
            "LimitNOFILE of systemd, fs.file-max), then start this member again"
        )
