"""The applied log as it is served: rows, batches and snapshots, and when files are purged.

| module | contains |
|---|---|
| `relays` | the node's state machine, which applies committed entries for all channels |
| `pending_write` | the changes of applied entries, for one write to the database |
| `channel_log` | the applied log of one channel, for everything that reads it |
| `served_rows`, `served_batch`, `stored_packets` | the rows and batches that readers get |
| `ended_log`, `log_end` | the log as it was at a chosen end |
| `file_content`, `gtid_position` | the bytes of a file, and the GTIDs before a position in it |
| `purger`, `replica_needs`, `growth` | purges, and the files that replicas still need |
| `departures` | how the dump of a replica ended |
| `attempts` | the addresses from which replicas were refused |
| `snapshots`, `check` | snapshots, and whether the database agrees with the log |
| `proposing` | proposals by the leader |
| `streams` | sending packets to replicas |
"""
