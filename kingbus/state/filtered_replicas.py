"""Records the servers that have replicated only some tables.

Such a server's GTID set is complete, so nothing on the server shows that it lacks data. The record
is part of the source choice, and stays until an operator removes it.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.pb.command_pb2 import FilteredReplica, SourceChoice
from kingbus.state.choice import amended

FILTERED_MAX: Final = 1000
"""The maximum number of recorded filtered replicas. More are refused, because a forgotten replica
could become the source.
"""


def filtered_as(choice: SourceChoice | None, key: str) -> str:
    """Return the user as which the server `key` has replicated with a table filter, or "" if it has
    not.
    """
    found = choice.filtered if choice is not None else ()
    return next((each.user for each in found if each.server_uuid == key), "")


def with_filtered(
    choice: SourceChoice, key: str, user: str, tables: Sequence[str] = (), since: bytes = b""
) -> SourceChoice:
    """Return the next choice, which records the server `key` as filtered, or drops that record if
    `user` is empty.
    """
    found = amended(choice)
    del found.filtered[:]
    found.filtered.extend(each for each in choice.filtered if each.server_uuid != key)
    if user:
        found.filtered.append(
            FilteredReplica(server_uuid=key, user=user, tables=tables, since=since)
        )
    return found
