"""Records the replicas that have received only some tables from the relay, because their kingbus user has a table
filter.

Such a replica's GTID set is complete, so nothing on the replica shows that it lacks data and must not become the
source. The record is stored in `SourceChoice`, and stays until an operator removes it.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import FilteredReplica, SourceChoice
from kingbus.relay.state.choice import copy_with_next_revision

TABLE_FILTERED_REPLICAS_MAX: Final = 1000
"""The maximum number of replicas that can be recorded as having received only some tables. At the limit, further such
replicas are refused: dropping an old record instead could let a server with incomplete data be promoted.
"""


def get_table_filter_user(choice: SourceChoice | None, key: str) -> str:
    """Return the name of the kingbus user through whose table filter the replica with the server UUID `key` has
    received only some tables. Returns "" if no filtered replication is recorded for that replica.
    """
    found = choice.filtered if choice is not None else ()
    return next((each.user for each in found if each.server_uuid == key), "")


def record_table_filtered_replica(
    choice: SourceChoice, key: str, user: str, tables: Sequence[str] = (), since: bytes = b""
) -> SourceChoice:
    """Record that the replica with the identity `key` has received only some tables, because it logged in as `user`,
    who has a table filter.

    Returns the next revision of `choice`. If `user` is empty, the replica's record is removed instead.
    """
    found = copy_with_next_revision(choice)
    del found.filtered[:]
    found.filtered.extend(each for each in choice.filtered if each.server_uuid != key)
    if user:
        found.filtered.append(FilteredReplica(server_uuid=key, user=user, tables=tables, since=since))
    return found
