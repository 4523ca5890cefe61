"""Finds the point-in-time recoveries in progress.

Each recovery is stored as a special kingbus user, to whom the binlog is served only up to the recovery's stop position.
"""

from collections.abc import Iterator, Mapping, Sequence

from kingbus.base.pb.command_pb2 import User
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.state.retention import OldestBinlogNeededByReplica


def iter_recovery_users(users: Mapping[str, User]) -> Iterator[User]:
    """Yield the special users through which point-in-time recoveries read the binlog up to a stop position, ordered by
    name.
    """
    return (users[name] for name in sorted(users) if users[name].HasField("end"))


def iter_files_needed_by_recoveries(
    users: Mapping[str, User], files: Sequence[FileRow], channel: int
) -> Iterator[OldestBinlogNeededByReplica]:
    """Yield, for each point-in-time recovery in progress on this replication channel, a request not to purge any stored
    binlog file.

    Even the oldest file may be needed, because the position of the restored server is unknown until that server
    connects.
    """
    for user in iter_recovery_users(users):
        if user.channel == channel and files and files[0].ordinal <= user.end.file:
            yield OldestBinlogNeededByReplica(
                replica=user.name, index=files[0].first_index, seen_seconds_ago=0.0, channel=channel
            )
