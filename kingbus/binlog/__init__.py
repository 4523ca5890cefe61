"""Parses and encodes MySQL and MariaDB binlog data without doing any I/O.

`ingest` is the entry point: it turns the replication stream from the source into batches of events,
each of which becomes one Raft log entry. It finds packets with `packet_scanner`, parses them with
`run_parser`, `steady_parser` (a fast path for small transactions) or `large_parser` (events of 16
MiB or more), follows file changes with `file_tracker`, and builds batches with `batch_cutter`.
`boundary` and `transactions` find where transactions begin and end, and `resume` says where to
continue after a reconnect.

`header`, `events`, `table_map`, `payload` and `artificial` handle single events. `gtid` has GTID
sets, `checksum` has CRC32 checks, `semi_sync` has semi-sync acknowledgements, and the `mariadb*`
modules have MariaDB's events and GTIDs.
"""
