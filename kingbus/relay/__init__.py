"""The applied log as it is served: rows, batches and snapshots.

Knows neither who writes the log nor who reads it: no sources, replicas or SQL.

| module | contains |
|---|---|
| `relays` | the node's state machine, which applies committed entries for all channels |
| `pending_write` | the changes of applied entries, for one write to the database |
| `channel_log` | the applied log of one channel, for everything that reads it |
| `served_rows`, `served_batch`, `stored_packets` | the rows and batches that readers get |
| `spans/`, `noting`, `contents` | small entries joined for readers, and the notes about them |
| `walk`, `pacing` | the way through the log for searches and exports; giving way to commits |
| `ended_log`, `log_end` | the log as it was at a chosen end |
| `file_content`, `gtid_position` | the bytes of a file, and the GTIDs before a position in it |
| `newest` | where the newest transaction begins |
| `snapshots`, `check` | snapshots, and whether the database agrees with the log |
| `proposals` | proposals by the leader |
"""
