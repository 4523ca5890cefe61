"""Records which database server is the replication source, why that server was chosen, and which former sources it has
replaced.

The record (`SourceChoice`) is stored in the Raft log, so every kingbus leader replicates from the same server, and a
connection to any other server is ignored. `relay/source/choice/decision.py` decides when the source changes. The
addresses in the source's configuration only say where possible sources are found.
"""

import re
from typing import Any, Final
from uuid import UUID

from kingbus.base.pb.command_pb2 import ReceiverSession, RestoredServer, RetiredServer, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key, split_domain_server_key
from kingbus.relay.state.promotion import PROMOTION_DONE, PROMOTION_SOURCE_SWITCHED, update_promotion_for_new_source

REASON_NAMED_BY_OPERATOR: Final = "named"
"""The reason recorded when a server became the replication source because an operator put its address first in the list
of source addresses.
"""
REASON_FAILOVER: Final = "failover"
"""The reason recorded when a server became the replication source because an operator ordered a failover to that
server.
"""
REASON_SERVER_PROMOTED: Final = "promoted"
"""The reason recorded when a server became the replication source because it was promoted to primary while the previous
source was unreachable or read-only.
"""
REASON_ADDRESS_REASSIGNED: Final = "moved"
"""The reason recorded when a different server became the replication source because that server now answers at the old
source's network address.
"""
REASON_EQUIVALENT_PEER: Final = "peer"
"""The reason recorded when the relay switched to an interchangeable source: another member of the same replication
group, or another replica.
"""

REUSED_GTID_RECORDS_MAX: Final = 12
"""The maximum number of records of transactions that a source has lost and whose GTIDs the source then used for other
transactions. The limit is low because checking a possible new source against each record may need a binlog dump from
that server.
"""
RESTORED_SERVER_RECORDS_MAX: Final = 32
FORMER_SOURCES_MAX: Final = 32
"""The maximum number of former replication sources that the cluster remembers. A server that was replaced even longer
ago lacks too many transactions to become the source again.
"""

_FIELDS_RESET_ON_NEW_SOURCE: Final = (
    "is_replica",
    "unproven_at",
    "is_unchecked",
    "semi_sync",
    "unsafe",
    "schedule",
    "retired",
    "promotion",
)
"""The fields of `SourceChoice`, the cluster's record of its replication source, that are reset or rebuilt when another
server becomes the source. All other fields are carried over.
"""
_MARIADB_UUID_PATTERN: Final = re.compile(r"mariadb-server-(\d+)")


def select_gtids_written_by(source_uuid: str, gtids: GtidSet) -> GtidSet:
    """Return the GTIDs in `gtids` that originate from the server `source_uuid`."""
    if found := _MARIADB_UUID_PATTERN.match(source_uuid):
        server_id = int(found[1])
        return gtids.filter_by_uuids(
            {k for k in gtids.uuids() if is_mariadb_domain_server_key(k) and split_domain_server_key(k)[1] == server_id}
        )
    try:
        return gtids.filter_by_uuids({UUID(source_uuid).bytes})
    except ValueError:
        return GtidSet()


def count_gtids_of_other_servers(source_uuid: str, gtids: GtidSet) -> int:
    """Count the GTIDs in `gtids` that originate from other servers than `source_uuid`."""
    return gtids.count() - select_gtids_written_by(source_uuid, gtids).count()


def primary_evidence(choice: SourceChoice, last_gtid: str) -> str:
    """Classify why the replication source can be taken for a primary that is meant to accept writes.

    Returns "promoted" if kingbus promoted the server, "wrote" if the last relayed transaction (if any) originated on
    this or a former source, "standby" if the source is known to be a replica, and "" if there is no evidence.

    A primary that somebody has turned into a replica applies another server's transactions, so the origin of the last
    transaction distinguishes such a server from a primary with a leftover replication channel. See `GuardViewData`.
    """
    if choice.is_replica:
        return "standby"
    if (choice.promotion.state, choice.promotion.candidate) == (PROMOTION_DONE, choice.address):
        return "promoted"
    last = GtidSet.parse(last_gtid)
    sources = (choice.server_uuid, *(old.server_uuid for old in choice.retired))
    return "wrote" if not last or any(select_gtids_written_by(each, last) for each in sources) else ""


def derive_source_record(config: SourceConfig, source: ReceiverSession | None, *, has_session: bool) -> SourceChoice:
    """Build the cluster's first record of which database server is the replication source, from the configured
    addresses and the relay's last connection to a source.

    This is needed when the Raft log has no such record yet, because the log is new or was written by kingbus 0.2.0.
    """
    first = config.addresses[0] if config.addresses else ""
    choice = SourceChoice(channel=config.channel, address=first, reason=REASON_NAMED_BY_OPERATOR, is_new=True)
    if source is not None and (has_session or source.source_address == first):
        choice.address, choice.server_uuid = source.source_address, source.source_uuid
        choice.is_new = False
    return choice


def copy_with_next_revision(choice: SourceChoice) -> SourceChoice:
    """Return a copy of `choice`, the cluster's record of its replication source, with the revision number incremented.
    The caller edits the copy and then proposes it through Raft.
    """
    following = SourceChoice()
    following.CopyFrom(choice)
    following.number += 1
    return following


def build_record_for_new_source(
    choice: SourceChoice, executed: GtidSet, *, address: str, server_uuid: str, reason: str
) -> SourceChoice:
    """Build the next revision of the cluster's record of its replication source, with the server at `address` as the
    new source.

    The current source is added to the list of former sources, unless the two servers are interchangeable
    (`REASON_EQUIVALENT_PEER`). `executed` is the relay's executed GTID set.
    """
    retired = [each for each in choice.retired if each.server_uuid != server_uuid]
    promotion = update_promotion_for_new_source(choice.promotion, address) if choice.HasField("promotion") else None
    is_promoted = promotion is not None and promotion.state == PROMOTION_SOURCE_SWITCHED
    is_lost = is_promoted and choice.promotion.is_cut_off
    if reason != REASON_EQUIVALENT_PEER and choice.server_uuid not in {"", server_uuid}:
        former = RetiredServer(
            address=choice.address if choice.address != address else "",
            server_uuid=choice.server_uuid,
            of_others=count_gtids_of_other_servers(choice.server_uuid, executed),
            semi_sync=choice.semi_sync,
            awaits_rejoin=is_lost,
            lost_at=choice.promotion.time if is_lost else 0,
        )
        retired.insert(0, former)
    found = copy_with_next_revision(choice)
    for name in _FIELDS_RESET_ON_NEW_SOURCE:
        found.ClearField(name)
    found.address, found.server_uuid, found.reason = address, server_uuid, reason
    found.retired.extend(retired[:FORMER_SOURCES_MAX])
    if promotion is not None:
        found.promotion.CopyFrom(promotion)
    # Keep the flag that says that semi-sync protects all commits only if the new source was promoted by kingbus, which
    # makes a server writable only after turning semi-sync on.
    found.is_safe = choice.is_safe and is_promoted
    found.is_new = True
    return found


def update_source_for_new_config(
    choice: SourceChoice,
    executed: GtidSet,
    before: SourceConfig | None,
    now: SourceConfig,
    source: ReceiverSession | None = None,
) -> SourceChoice:
    """Return the cluster's record of its replication source, updated for a change of the source configuration from
    `before` to `now`.

    The source changes if the operator has put another address first in the list, or has removed the current source's
    address. `source` describes the relay's last connection to a source.
    """
    if choice.is_safe and not now.semi_sync:
        choice = copy_with_next_revision(choice)
        choice.is_safe = False
    old, new = list(before.addresses) if before is not None else [], list(now.addresses)
    if not new or new == old or new[0] == choice.address:
        return choice
    if not choice.address:
        # No replication source is recorded yet, so take the source from the configuration and keep the record's other
        # data (filtered replicas and approved addresses).
        first = copy_with_next_revision(choice)
        first.MergeFrom(derive_source_record(now, source, has_session=False))
        return first
    if new[:1] == old[:1] and (choice.address in new or choice.address not in old):
        return choice
    return build_record_for_new_source(
        choice, executed, address=new[0], server_uuid="", reason=REASON_NAMED_BY_OPERATOR
    )


def get_gtids_skipped_by_recovery(choice: SourceChoice, server_uuid: str) -> GtidSet:
    """Return the GTIDs of the transactions that were deliberately skipped when the server `server_uuid` was restored by
    a point-in-time recovery.
    """
    found = (each.left_out for each in choice.restored if each.server_uuid == server_uuid.lower())
    return decode_optional_gtid_set(next(found, b""))


def record_gtids_skipped_in_restore(choice: SourceChoice, server_uuid: str, left_out: GtidSet) -> SourceChoice:
    """Record which transactions were skipped when the server `server_uuid` was restored by a point-in-time recovery.

    Returns the next revision of `choice`, in which `left_out` replaces any GTIDs recorded for that server before.
    """
    found, uuid = copy_with_next_revision(choice), server_uuid.lower()
    own = [RestoredServer(server_uuid=uuid, left_out=left_out.encode())] if left_out else []
    others = [each for each in choice.restored if each.server_uuid != uuid]
    del found.restored[:]
    found.restored.extend([*own, *others][:RESTORED_SERVER_RECORDS_MAX])
    return found


def remove_matching_entries(entries: Any, name: str, value: str) -> None:
    """Remove from a repeated protobuf field all items whose field `name` has this value."""
    for each in [each for each in entries if getattr(each, name) == value]:
        entries.remove(each)


def decode_optional_gtid_set(gtids: bytes) -> GtidSet:
    """Decode a GTID set from a protobuf field, treating empty bytes as an empty set."""
    return GtidSet.decode(gtids) if gtids else GtidSet()


def encode_optional_gtid_set(gtids: GtidSet) -> bytes:
    """Encode a GTID set for a protobuf field. An empty set becomes empty bytes."""
    return gtids.encode() if gtids else b""


def find_reason_to_ignore_choice(present: SourceChoice | None, choice: SourceChoice) -> str:
    """Validate `choice`, a new revision of the cluster's record of its replication source, against the stored revision
    `present`. Returns the reason to ignore the new revision, or "" if it is valid.
    """
    number = 1 if present is None else present.number + 1
    if choice.number != number:
        # Reject the proposed record of the replication source, because its author started from an outdated revision of
        # that record.
        return f"the proposed source record has revision {choice.number}, but revision {number} is expected"
    # A record without a source address is valid only before the first source is chosen. Such a record exists to hold
    # approved addresses or, after a restore from an archive, the place, copies and replicas with table filters.
    has_notes = bool(choice.filtered or choice.copies) or choice.HasField("approved") or choice.HasField("place")
    is_early = has_notes if present is None else not present.address
    if not (choice.address or is_early) or len(choice.retired) > FORMER_SOURCES_MAX:
        return "the proposed source record has no source address, or lists too many former sources"
    restored = [each.left_out for each in choice.restored]
    ahead = [gtids for each in choice.ahead for gtids in (each.had, each.lacking)]
    copies = [gtids for each in choice.copies for gtids in (each.own, each.originals)]
    others = [*restored, *ahead, *copies, choice.harmless, *(each.harmless for each in choice.retired)]
    others.append(choice.waiver_time.gtids)
    try:
        for gtids in (choice.given_up, choice.giving_up, choice.accepted, choice.left_out, *others):
            decode_optional_gtid_set(gtids)
    except MalformedGtidSetError as error:
        return str(error)
    return ""
