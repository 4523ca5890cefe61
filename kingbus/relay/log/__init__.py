"""Applies committed Raft log entries, and gives readers access to the binlog events in them.

This package must not depend on the source connection, replicas or SQL.
| module | contains |
|---|---|
| `relays` | the Raft state machine, which applies entries for all replication channels |
| `pending_write` | the changes that are stored in one database write |
| `channel_log` | read access to the binlog of one replication channel |
| `served_rows`, `served_batch` | batches of binlog events, and their metadata |
| `large_events`, `outlines` | large events and compressed transactions, in memory that all dumps share |
| `shared_cache` | a cache that loads each item once for all readers |
| `spans/`, `noting`, `contents` | merging and summarizing small entries for faster reads |
| `event_forms` | when the log last had events that connectors cannot read |
| `walk`, `pacing` | binlog scans for searches and exports, and their throttling |
| `ended_log`, `log_end` | the binlog up to the target of a point-in-time recovery |
| `file_content`, `gtid_position` | a binlog file's bytes, and the GTIDs before a position |
| `newest` | the position of the newest transaction |
| `snapshots`, `check` | Raft snapshots, and the check of the database against the log |
| `proposals` | proposing Raft log entries on the leader |
"""
