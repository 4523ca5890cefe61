"""Defines the record of a database backup that an operator has registered with kingbus, and the limits on such records.

The binlog archive keeps every file that is needed to roll a registered backup forward; see
`archive/node/keep_policy.py`. Only the default replication channel (number 0) has an archive, and therefore backups.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple, Self

from kingbus.base.pb.command_pb2 import BackupNote
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition

BACKUP_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/+-]{0,63}")
BACKUPS_MAX: Final = 1000
BACKUPS_BYTES_MAX: Final = 4 << 20
"""The maximum total size in bytes of the GTID sets of all database backups registered with kingbus.
The size is limited because these sets are written again whenever the replicated state is saved.
"""


class RegisteredBackup(NamedTuple):
    """A database backup that an operator has registered with kingbus: the GTIDs that the backup contains, and the Unix
    time of the registration.
    """

    gtids: GtidSet
    time: int

    @classmethod
    def from_protobuf(cls, note: BackupNote) -> Self:
        """Build a registered backup from the protobuf message that the Raft log stores. Raises MalformedGtidSetError if
        the backup's GTID set is invalid.
        """
        return cls(GtidSet.decode(note.gtids), note.time)

    def to_protobuf(self, name: str) -> BackupNote:
        return BackupNote(name=name, gtids=self.gtids.encode(), time=self.time)

    def contains_gtids(self, gtids: GtidSet) -> bool:
        """Return whether the backup contains all the transactions in `gtids`.

        A MariaDB backup names only the last GTID of each domain.
        """
        position = MariadbGtidPosition.from_gtid_set(self.gtids)
        return position.contains(gtids) if position.last else self.gtids.contains(gtids)


def describe_exceeded_backup_limit(backups: Mapping[str, RegisteredBackup], note: BackupNote) -> str:
    """Check whether registering this backup would exceed the allowed number of backups or the total size of their GTID
    sets.

    Returns a message that names the limit, or "" if the backup fits.
    """
    others = [each for name, each in backups.items() if name != note.name]
    if len(others) >= BACKUPS_MAX:
        return f"the limit of {BACKUPS_MAX} registered backups is reached"
    if sum(len(each.gtids.encode()) for each in others) + len(note.gtids) > BACKUPS_BYTES_MAX:
        return f"the GTID sets of all registered backups exceed {BACKUPS_BYTES_MAX >> 20} MiB"
    return ""
