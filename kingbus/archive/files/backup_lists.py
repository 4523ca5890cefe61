"""Reads and encodes the archive's copy of two lists that a restored cluster needs: the registered database backups, and
the replicas that receive only some tables.

Archive objects are never overwritten. Each change adds a complete list under the next number, and the highest number is
the valid list. A forgotten backup therefore does not reappear even if older lists cannot be deleted. Every call blocks.
This module must not depend on when a list is written.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self
from zlib import crc32

from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError, MissingFormerKeyError
from kingbus.archive.files.archived_file import CATALOGUE_ENTRY_PARSE_ERRORS
from kingbus.archive.files.chunks import read_with_retry_on_damage
from kingbus.archive.store import Store
from kingbus.base.pb.command_pb2 import FilteredReplica
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.backups import BACKUPS_BYTES_MAX, RegisteredBackup
from kingbus.relay.state.choice import decode_optional_gtid_set, encode_optional_gtid_set

BACKUPS_KEY_PREFIX: Final = "backups/"
PLACEHOLDER_BACKUP_NAME: Final = "unknown-before-restore"
"""The name of a placeholder backup that is registered when a cluster is restored from an archive without a reliable
list of backups. While it exists, no archived binlog file is deleted.
"""
UNKNOWN_BACKUPS_WARNING: Final = (
    "the archive did not say which backups need its files, so none is deleted: register them again "
    f"with kingbus backup note, then run kingbus backup forget {PLACEHOLDER_BACKUP_NAME}"
)
BACKUP_LIST_BYTES_MAX: Final = 8 * BACKUPS_BYTES_MAX
"""The size limit for the archive's list of registered backups. The limit is higher than in the Raft log, because the
archive stores GTID sets as text instead of in binary form.
"""
_BACKUP_LIST_KEY_PATTERN: Final = re.compile(rf"{BACKUPS_KEY_PREFIX}\d{{10}}\.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupList:
    """The archive's copy of the list of registered database backups, from which a restored cluster learns which binlog
    files it must keep.
    """

    backups_by_name: Mapping[str, RegisteredBackup]
    writer_cluster_identity: int
    """The random id of the cluster that wrote this list of backups. It keeps one cluster from overwriting another
    cluster's list.
    """
    all_members_update_list: bool
    """Whether this archived list of backups can be trusted to be up to date. It is false in a list that was written
    beside a node of an old release, which would not have updated the list as the leader.
    """
    table_filtered_replicas: tuple[FilteredReplica, ...] = ()
    """The replicas that receive only some tables, and so must not become the source."""

    def encode(self) -> bytes:
        fields: dict[str, object] = {
            "identity": f"{self.writer_cluster_identity:016x}",
            "kept_current": self.all_members_update_list,
            "backups": {
                name: {"gtids": str(each.gtids), "time": each.time}
                for name, each in sorted(self.backups_by_name.items())
            },
        }
        if self.table_filtered_replicas:
            fields["filtered_replicas"] = [_filtered_replica_to_json(each) for each in self.table_filtered_replicas]
        return (json.dumps({**fields, "crc": _compute_json_checksum(fields)}, indent=1) + "\n").encode()

    @classmethod
    def decode(cls, data: bytes, key: str) -> Self:
        """Parse the JSON list of registered backups that is stored in the archive under `key`.
        Raises DamagedObjectError if it is malformed or its checksum is wrong.
        """
        try:
            fields = json.loads(data)
            if fields.pop("crc") != _compute_json_checksum(fields):
                raise ValueError("the checksum of the backup list is wrong")
            return cls(
                backups_by_name={
                    name: RegisteredBackup(GtidSet.parse(each["gtids"]), int(each["time"]))
                    for name, each in fields["backups"].items()
                },
                writer_cluster_identity=int(fields["identity"], 16),
                all_members_update_list=bool(fields["kept_current"]),
                table_filtered_replicas=tuple(map(_filtered_replica_from_json, fields.get("filtered_replicas", ()))),
            )
        except CATALOGUE_ENTRY_PARSE_ERRORS as error:
            raise DamagedObjectError(f"{key}: not a list of backups: {error}") from None


def _filtered_replica_to_json(replica: FilteredReplica) -> dict[str, object]:
    return {
        "server": replica.server_uuid,
        "user": replica.user,
        "tables": list(replica.tables),
        "since": str(decode_optional_gtid_set(replica.since)),
    }


def _filtered_replica_from_json(fields: Mapping[str, Any]) -> FilteredReplica:
    return FilteredReplica(
        server_uuid=fields["server"],
        user=fields["user"],
        tables=fields["tables"],
        since=encode_optional_gtid_set(GtidSet.parse(fields["since"])),
    )


def _compute_json_checksum(fields: Mapping[str, object]) -> str:
    return f"{crc32(json.dumps(fields, sort_keys=True).encode()):08x}"


def find_backup_list_keys(store: Store) -> list[str]:
    """Return the object keys of all versions of the archive's list of registered backups, oldest first. Raises
    ArchiveStorageError.
    """
    return [key for key in store.names(BACKUPS_KEY_PREFIX) if _BACKUP_LIST_KEY_PATTERN.fullmatch(key)]


def next_backup_list_key(keys: list[str]) -> str:
    number = int(keys[-1].removeprefix(BACKUPS_KEY_PREFIX).removesuffix(".json")) if keys else 0
    return f"{BACKUPS_KEY_PREFIX}{number + 1:010}.json"


def read_backup_list(store: Store, key: str) -> BackupList | DamagedObjectError:
    """Read one version of the archive's list of registered backups. If it is corrupt or cannot be decrypted, return a
    DamagedObjectError instead of raising it. Raises ArchiveStorageError.
    """
    try:
        return read_with_retry_on_damage(
            lambda: store.get(key, 0, BACKUP_LIST_BYTES_MAX), lambda data: BackupList.decode(data, key)
        )
    except DamagedObjectError as error:
        return error
    except MissingFormerKeyError as error:
        # The backup list is encrypted with a key that this node no longer has. Report it as damaged, so that the leader
        # rewrites it from the Raft log with the current key.
        return DamagedObjectError(f"{key}: {error}")


def read_newest_backup_list(store: Store) -> BackupList | DamagedObjectError | None:
    """Read the current version of the archive's list of registered backups, or return None if there is none. A corrupt
    list is returned as a DamagedObjectError. Raises ArchiveStorageError.
    """
    keys = find_backup_list_keys(store)
    try:
        return read_backup_list(store, keys[-1]) if keys else None
    except ArchiveStorageError:
        # List the keys again, because a running cluster may have replaced the backup list meanwhile.
        newer = find_backup_list_keys(store)[-1:]
        if newer in ([], keys[-1:]):
            raise
        return read_backup_list(store, newer[0])
