"""Parses and encodes MySQL and MariaDB binlog data without doing any I/O.

| module | contains |
|---|---|
| `ingest`, `stream_state` | turning a source's stream into batches, and what its parts share |
| `receive_buffer`, `packet_layout`, `packet_scanner` | finding the packets and their events, also of 16 MiB or more |
| `run_parser`, `event_reader` | parsing many events at once |
| `fast_path_parser` | the fast path: a few small transactions in one pass |
| `file_tracker` | changes of the file, heartbeats and gaps |
| `batch`, `batch_cutter` | building a batch, and cutting it off |
| `boundary`, `transactions` | where transactions begin and end |
| `resume` | where a session of the receiver continues |
| `header`, `event_types`, `events`, `charsets` | single events |
| `table_map` | TABLE_MAP events, packed integers and MariaDB's compressed rows |
| `payload` | MySQL's compressed transactions |
| `checksum` | the CRC32 of events |
| `excerpts` | references to the bytes of large events |
| `artificial` | events that a source sends although they are in no file |
| `gtid` | GTID sets |
| `mariadb`, `mariadb_gtid`, `mariadb_compat` | MariaDB's events, GTIDs and older replicas |
| `mariadb_order` | the order of a MariaDB domain in a log |
| `semi_sync` | semi-sync headers and acknowledgements |
| `event_starts` | whether an event begins at a position of a server's file |
| `arrays` | the type of arrays with a number for each event |
| `errors` | the errors of events and of a source's stream |
"""
