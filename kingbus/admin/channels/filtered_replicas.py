"""Maintains, on the leader, the list of replicas that have received the changes of only some tables. Such a replica has
incomplete data and must never become the source.
"""

from collections.abc import Sequence
from typing import Annotated, Final

from pydantic import Field

from kingbus.admin.api.errors import ConflictError
from kingbus.admin.channels.models import NameServer
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.texts import quote_shell_word
from kingbus.relay.source.choice.records import ConcurrentSourceChoiceUpdateError, SourceChoiceStore
from kingbus.relay.state.suspects import (
    TABLE_FILTERED_REPLICAS_MAX,
    get_table_filter_user,
    record_table_filtered_replica,
)

FILTERED_REPLICA_PATH: Final = "/internal/source/filtered"
_STORE_ATTEMPTS_MAX: Final = 3
_FILTERED_LIST_BYTES_MAX: Final = 512 << 10
"""The size limit for the list of replicas that receive only some tables. The limit exists because every snapshot of the
cluster's state contains the whole list.
"""

_log = get_logger("admin")


class FilteredReplica(NameServer):
    """A report from one node to the Raft leader that a replica has connected as a user who is limited by `--tables`.
    Such a replica has incomplete data and must not become the source.
    """

    user: Annotated[str, Field(min_length=1)]


async def add_filtered_replica(
    records: SourceChoiceStore,
    config: SourceConfig,
    key: str,
    user: str,
    tables: Sequence[str] = (),
    since: bytes = b"",
) -> None:
    """Record that the replica with the server UUID `key` receives only some tables, so that it can never become the
    source.

    An existing record is left unchanged, unless a point-in-time recovery passes its table list in `tables`.
    """
    choice = records.choice(config)
    if get_table_filter_user(choice, key) and not tables:
        return
    others = [each for each in choice.filtered if each.server_uuid != key]
    size = sum(each.ByteSize() for each in others) + len(since) + sum(map(len, tables))
    if len(others) >= TABLE_FILTERED_REPLICAS_MAX or (others and tables and size > _FILTERED_LIST_BYTES_MAX):
        oldest = quote_shell_word(others[0].server_uuid)
        raise ConflictError(
            f"{len(others)} servers are on record already as replicas that receive only some "
            "tables, which is the limit",
            hint="if the oldest of these replicas no longer exists, remove its record: "
            f"kingbus source reseeded {oldest}",
        )
    await _write_filtered_replica_record(records, config, key, user, tables, since)
    _log.info("a replica reads only some tables, and cannot become the source", replica=key)


async def forget_filtered_replica(records: SourceChoiceStore, config: SourceConfig, key: str) -> None:
    """Remove the server with the UUID `key` from the list of replicas that received only some tables, which otherwise
    bars it from becoming the source.
    """
    await _write_filtered_replica_record(records, config, key, "")


async def _write_filtered_replica_record(
    records: SourceChoiceStore,
    config: SourceConfig,
    key: str,
    user: str,
    tables: Sequence[str] = (),
    since: bytes = b"",
) -> None:
    for attempts_left in reversed(range(_STORE_ATTEMPTS_MAX)):
        choice = records.choice(config)
        # The list of table-filtered replicas is stored in the same record as the current source. If no source is known
        # yet, leave the source fields empty, so that this write does not select one.
        if not choice.address:
            approved = choice.approved if choice.HasField("approved") else None
            choice = SourceChoice(number=choice.number, filtered=choice.filtered, approved=approved)
        try:
            return await records.store_source_choice(record_table_filtered_replica(choice, key, user, tables, since))
        # Retry if another task, such as the one that replicates from the source, changed the same `SourceChoice` record
        # between our read and write.
        except ConcurrentSourceChoiceUpdateError:
            if not attempts_left:
                raise
    return None
