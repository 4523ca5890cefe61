"""The shares of the process's open files."""

import errno
import resource

import pytest

from kingbus.base.net.open_files import (
    RESERVED_FILE_DESCRIPTORS,
    PortConnectionLimits,
    add_open_files_hint,
    raise_open_files_limit,
)
from kingbus.cluster.storage.errors import FatalStorageError


@pytest.mark.parametrize("open_files", [64, 256, 1024, 4096, 65536, 1 << 20])
def test_connection_limits_leave_enough_file_descriptors_for_the_log(open_files: int) -> None:
    """Whatever clients do: a replica has its connection and the segment that it is sent."""
    limits = PortConnectionLimits.from_open_files_limit(open_files)
    others = (limits.peers, limits.admin, limits.metrics)
    taken = 2 * limits.all_channels_replica_limits.total + sum(each.total for each in others)
    assert taken + min(RESERVED_FILE_DESCRIPTORS, open_files * 2 // 3) <= open_files
    for each in (limits.replicas, limits.all_channels_replica_limits, *others):
        assert 1 <= each.per_client_address <= each.total
        assert 1 <= each.unauthenticated_connections_max <= each.total


def test_default_limits_allow_over_a_thousand_replicas_from_one_address() -> None:
    """All at once, after a node has failed, with the limit that most services have."""
    limits = PortConnectionLimits.from_open_files_limit(65536).replicas
    assert limits.per_client_address > 2000
    assert limits.unauthenticated_connections_max > 1500


def test_open_file_limit_is_raised_to_the_allowed_maximum() -> None:
    """The soft limit of most shells is 1,024."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1] // 2, before[1]))
    try:
        assert raise_open_files_limit() == before[1] == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.parametrize(("number", "blamed"), [(errno.EMFILE, "open files"), (errno.EIO, "check the disk")])
def test_a_storage_error_caused_by_a_file_limit_names_that_limit_in_its_hint(number: int, blamed: str) -> None:
    """The log's next segment needs a file that may be opened, not a better disk."""
    error = FatalStorageError("beginning a segment in /data/log failed")
    error.__cause__ = OSError(number, "x")
    add_open_files_hint(error)
    assert blamed in error.hint
