"""Finds out whether a cluster has written to an archive. Files from `kingbus archive import` name no cluster."""

from enum import Enum, auto

from kingbus.archive.errors import ArchiveEncryptionKeyError, DamagedObjectError
from kingbus.archive.files.archived_file import CATALOGUE_OBJECT_KEY_PREFIX
from kingbus.archive.files.backup_lists import find_backup_list_keys
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX
from kingbus.archive.store import Store


class ClusterTraces(Enum):
    """What a cluster has left in an archive."""

    NONE = auto()
    BACKUP_LIST = auto()
    """Only its list of backups, so there is nothing to restore."""
    BINLOGS = auto()


def find_cluster_traces(store: Store) -> ClusterTraces:
    """Look at the archive without writing to it. Blocks, and raises ArchiveError if it cannot be listed."""
    if store.names(PARTIAL_UPLOADS_KEY_PREFIX):
        return ClusterTraces.BINLOGS
    entries = [key for key in store.names(CATALOGUE_OBJECT_KEY_PREFIX) if key.endswith(".json")]
    if find_backup_list_keys(store):
        return ClusterTraces.BINLOGS if entries else ClusterTraces.BACKUP_LIST
    return ClusterTraces.BINLOGS if entries and not _is_imported(store, max(entries)) else ClusterTraces.NONE


def _is_imported(store: Store, key: str) -> bool:
    try:
        origin = ArchivedFileCatalogue(store).read_entry(key).origin
    except ArchiveEncryptionKeyError, DamagedObjectError:
        return False
    return origin.is_imported and not origin.relay_identity_seed
