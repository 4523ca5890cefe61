"""Defines the names of all files and subdirectories in a node's data directory, so that no other module hard-codes
them.

The files inside `log/` and `state/` are named by the modules `segment` and `database`.
"""

from typing import Final

FORMAT_VERSION_FILE: Final = "FORMAT"
"""The file with the data directory's format version, as one number in text. `pause` locks it."""
LOCK_FILE: Final = "LOCK"
"""The file that a process locks while it uses the data directory, and into which it writes its process id. The
subdirectory `log/` has its own lock file of the same name.
"""
IDENTITY_FILE: Final = "identity.json"
"""The file with the name, member id, cluster id and log id of the node that owns the data directory."""

RAFT_LOG_DIRECTORY: Final = "log"
"""The subdirectory with the Raft log's segment files. These files hold the entries and Raft's term and vote; the
RocksDB database is derived from them.
"""
LOG_START_SNAPSHOT_FILE: Final = "log-start"
"""The file with a snapshot of the relay state just before the Raft log's first entry. It is written when older entries
are purged, so that the RocksDB database can still be rebuilt from the log.
"""
ROCKSDB_DIRECTORY: Final = "state"
"""The subdirectory with the node's RocksDB database, which can be rebuilt from the Raft log."""
DAMAGED_ROCKSDB_DIR_PREFIX: Final = "state.damaged-"
"""A corrupt RocksDB directory is renamed to this prefix followed by a number, such as `state.damaged-1`, before the
database is rebuilt.
"""
BALLAST_FILE: Final = "ballast"
"""The placeholder file that holds emergency disk space. It is deleted when the disk is full, so that RocksDB can still
write.
"""
COPY_STAGING_DIRECTORY: Final = "copy"
"""The subdirectory in which Raft log and RocksDB files copied from another node are collected, until they replace this
node's own files.
"""
PENDING_FILE_OPERATIONS_FILE: Final = "installing"
"""The file that lists the renames and writes that install files copied from another node. After a crash, opening the
data directory completes these operations.
"""
CHECKPOINT_DIRECTORY: Final = "checkpoint"
"""The folder of a temporary RocksDB checkpoint, which exists only while this node prepares its files for another node
to copy.
"""

# A node refuses to start if its data directory contains one of the next three files.
RESTORE_IN_PROGRESS_MARKER_FILE: Final = "restoring"
"""The marker file that exists while `kingbus storage restore` has not finished filling the data directory from a binlog
archive.
"""
NODE_REMOVED_MARKER_FILE: Final = "removed.json"
"""The marker file that a node writes when it is removed from the cluster, so that it refuses to start again in this
data directory.
"""
LOST_LOG_MARKER_FILE: Final = "forgot.json"
"""Written by versions up to 0.6.0, if the node had taken part in Raft again after losing its log."""

UNCONFIRMED_EMPTY_LOG_FILE: Final = "unconfirmed"
"""Written by versions up to 0.6.0, whose founders began their log before they knew that they were new."""
LOG_DIFFERENCES_FILE: Final = "other-logs"
"""The members whose logs differ from this one. While this file names any, the node serves no replica."""
LOGIN_BARRIER_INDEX_FILE: Final = "logins-from"
"""The file with the Raft log index that a lagging node must apply before it accepts client logins, so that the node
does not use outdated user accounts.
"""
RESTORE_ORIGIN_FILE: Final = "restored-from"
"""The file that records from which binlog archive `kingbus storage restore` filled this data directory."""
MEMBERS_AT_JOIN_FILE: Final = "joined.members"
"""The file with the list of cluster members that a new node received when it joined. The file is empty while the node
does not yet know whether its request to join succeeded.
"""
PEER_URL_FILE: Final = "peer-url"
"""The file that remembers the URL at which other nodes reach this node, if the configured peer URL has a wildcard host
such as 0.0.0.0.
"""
STANDALONE_PEER_URL_FILE: Final = "standalone-peer"
"""The file in which a node that runs without a configuration file remembers its peer URL, which identifies the node."""

CLUSTER_KEY_FILE: Final = "cluster.key"
"""The file with the secret key that all nodes of the cluster share. It is used unless the setting `cluster-key-file`
names another file.
"""
PEER_TLS_REQUIRED_MARKER_FILE: Final = "peer-tls"
"""A marker file that says that the cluster requires TLS certificates between its nodes. The marker is needed because a
node that has just joined, or installed a snapshot, may not have that setting in its Raft log yet.
"""
CERTIFICATE_AUTHORITY_FILE: Final = "authority"
"""The file that records the key id and generation number of the cluster's certificate authority.
The file is written only after that authority has changed.
"""
PASSWORD_DIGESTS_FILE: Final = "passwords-read"
"""The file with hashes of the configured password files as they were last read, so that the node can tell whether a
password has changed since.
"""
REPLICA_POSITIONS_FILE: Final = "replicas-seen"
"""The file with each replica's last known binlog position, so that the files which replicas still need are known even
after all nodes have restarted.
"""
CONFIG_TIME_FILE: Final = "config-time"
"""The file with the time of the configuration file with which a node with `apply-changes` last was a member."""
PROVEN_TIME_FILE: Final = "proven-time"
"""The file with the last Unix time that the node knew to have passed, against which it checks its clock at a start."""
ARCHIVE_RECORD_FILE: Final = "archive-seen"
"""The file with the oldest binlog file that the archive must have, so that a loss is noticed after a restart too."""
ARCHIVE_MEMORY_FILE: Final = "archive-written"
"""The file that says how far the archive has been written, and which purged binlog files it still lacks."""
GUARD_DIRECTORY: Final = "guard"
"""The directory in which conf/kubernetes-guard.yaml lets the guard of the same pod keep its files.
Kubernetes creates the directory, and a node never changes it.
"""
TEMPORARY_DIRECTORY: Final = "tmp"
"""The directory whose folders the containers of a pod have as /tmp. Kubernetes creates it."""

FILES_CREATED_BEFORE_JOINING: Final = (ROCKSDB_DIRECTORY, BALLAST_FILE, FORMAT_VERSION_FILE, LOCK_FILE)
"""The files and directories that a starting node creates before any cluster has accepted the node.
They are listed in the order in which they must be removed.
"""
FILES_CREATED_AS_MEMBER: Final = (
    COPY_STAGING_DIRECTORY,
    RAFT_LOG_DIRECTORY,
    LOG_START_SNAPSHOT_FILE,
    ROCKSDB_DIRECTORY,
    CLUSTER_KEY_FILE,
    PEER_TLS_REQUIRED_MARKER_FILE,
    CERTIFICATE_AUTHORITY_FILE,
    PASSWORD_DIGESTS_FILE,
    LOG_DIFFERENCES_FILE,
    REPLICA_POSITIONS_FILE,
    PROVEN_TIME_FILE,
    ARCHIVE_RECORD_FILE,
    ARCHIVE_MEMORY_FILE,
    LOGIN_BARRIER_INDEX_FILE,
    NODE_REMOVED_MARKER_FILE,
    LOST_LOG_MARKER_FILE,
    UNCONFIRMED_EMPTY_LOG_FILE,
    IDENTITY_FILE,
    MEMBERS_AT_JOIN_FILE,
    CONFIG_TIME_FILE,
)
"""The files and directories that a node creates in its data directory when it tries to start as a cluster member.
Removing them in this order is safe even if the removal is interrupted.
"""
FILES_ALLOWED_IN_EMPTY_DIRECTORY: Final = frozenset(
    {
        FORMAT_VERSION_FILE,
        f"{FORMAT_VERSION_FILE}.new",
        GUARD_DIRECTORY,
        LOCK_FILE,
        "lost+found",
        TEMPORARY_DIRECTORY,
        f"{RESTORE_IN_PROGRESS_MARKER_FILE}.new",
    }
)
"""The file names that a data directory may contain and still count as empty for `kingbus storage restore`, including
leftovers of an interrupted start or restore.
"""
