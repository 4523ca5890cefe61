"""The names of all files and folders in a data directory. No other module spells these names.

The modules `segment` and `database` name the files inside `log/` and `state/`.
"""

from typing import Final

FORMAT_FILE: Final = "FORMAT"
"""The file with the data directory's format version, as one number in text."""
LOCK_FILE: Final = "LOCK"
"""The lock file of the process that uses the directory, with its process id. `log/` has its own
lock file.
"""
IDENTITY_FILE: Final = "identity.json"
"""The file with the member's name, member id and cluster id. It is only rewritten when the member
is forced into a new cluster.
"""

LOG_DIRECTORY: Final = "log"
"""The subdirectory with the Raft log's segment files. These files hold the entries and Raft's term
and vote; the RocksDB database is derived from them.
"""
LOG_START_FILE: Final = "log-start"
"""The file with a snapshot of the relay state just before the Raft log's first entry. It is written
when older entries are purged, so that the RocksDB database can still be rebuilt from the log.
"""
STATE_DIRECTORY: Final = "state"
"""The folder of the state database, which can be rebuilt from the log."""
DAMAGED_STATE_PREFIX: Final = "state.damaged-"
"""The name of a damaged database that was moved aside is this prefix followed by a number."""
BALLAST_FILE: Final = "ballast"
"""The file that reserves disk space for the database. It is deleted when the disk is full."""
COPY_DIRECTORY: Final = "copy"
"""The folder in which files copied from another member wait until they are installed."""
PENDING_OPERATIONS_FILE: Final = "installing"
"""The file that lists the renames and writes that install files copied from another node. After a
crash, opening the data directory completes these operations.
"""
CHECKPOINT_DIRECTORY: Final = "checkpoint"
"""The folder of a temporary RocksDB checkpoint, which exists only while this node prepares its
files for another node to copy.
"""

# A node refuses to start in a directory that contains any of the next three files.
RESTORING_FILE: Final = "restoring"
"""The marker file that exists while a restore from an archive is incomplete."""
REMOVED_MARKER_FILE: Final = "removed.json"
"""The marker file that says that the member was removed from the cluster."""
LOST_LOG_MARKER_FILE: Final = "forgot.json"
"""The marker file that says that the member lost its log and then started with an empty log."""

UNCONFIRMED_EMPTY_LOG_FILE: Final = "unconfirmed"
"""A marker file that exists while a node that started with an empty Raft log has not yet confirmed
that it is really new, and has not lost an earlier log.
"""
LOGIN_BARRIER_INDEX_FILE: Final = "logins-from"
"""The file with the Raft log index that a lagging node must apply before it accepts client logins,
so that the node does not use outdated user accounts.
"""
RESTORED_FILE: Final = "restored-from"
"""The file that names the archive from which the directory was restored."""
JOINED_MEMBERS_FILE: Final = "joined.members"
"""The file with the membership that a node received when it joined. The file is empty while it is
unknown whether the cluster has added the node.
"""
PEER_URL_FILE: Final = "peer-url"
"""The file with the URL at which other members reach this node, if the configured URL is a
wildcard.
"""
STANDALONE_PEER_URL_FILE: Final = "standalone-peer"
"""The file in which a node that runs without a configuration file remembers its peer URL, which
identifies the node.
"""

KEY_FILE: Final = "cluster.key"
"""The file with the cluster key, unless `cluster-key-file` is set."""
PEER_TLS_FILE: Final = "peer-tls"
"""A marker file that says that the cluster requires TLS certificates between its nodes. The marker
is needed because a node that has just joined, or installed a snapshot, may not have that setting in
its Raft log yet.
"""
CERTIFICATE_AUTHORITY_FILE: Final = "authority"
"""The file that records the key id and generation number of the cluster's certificate authority.
The file is written only after that authority has changed.
"""
PASSWORD_DIGESTS_FILE: Final = "passwords-read"
"""The file with digests of the password files' contents when they were last read."""
REPLICA_POSITIONS_FILE: Final = "replicas-seen"
"""The file with the replicas' last known positions, which must survive a restart of all members."""

FILES_CREATED_BEFORE_JOINING: Final = (STATE_DIRECTORY, BALLAST_FILE, FORMAT_FILE, LOCK_FILE)
"""The files and directories that a starting node creates before any cluster has accepted the node.
They are listed in the order in which they must be removed.
"""
FILES_CREATED_AS_MEMBER: Final = (
    COPY_DIRECTORY,
    LOG_DIRECTORY,
    LOG_START_FILE,
    STATE_DIRECTORY,
    KEY_FILE,
    PEER_TLS_FILE,
    CERTIFICATE_AUTHORITY_FILE,
    PASSWORD_DIGESTS_FILE,
    REPLICA_POSITIONS_FILE,
    LOGIN_BARRIER_INDEX_FILE,
    REMOVED_MARKER_FILE,
    LOST_LOG_MARKER_FILE,
    UNCONFIRMED_EMPTY_LOG_FILE,
    IDENTITY_FILE,
    JOINED_MEMBERS_FILE,
)
"""The files and directories that a node creates in its data directory when it tries to start as a
cluster member. Removing them in this order is safe even if the removal is interrupted.
"""
UNUSED_DIRECTORY_FILE_NAMES: Final = frozenset(
    {FORMAT_FILE, f"{FORMAT_FILE}.new", LOCK_FILE, "lost+found", f"{RESTORING_FILE}.new"}
)
"""The names that an unused data directory may contain, even after an interrupted start or
restore.
"""
