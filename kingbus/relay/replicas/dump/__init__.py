"""Implements the binlog dump, the stream of events that a replica requests with COM_BINLOG_DUMP or
COM_BINLOG_DUMP_GTID.
| module | contains |
|---|---|
| `request` | the client's request |
| `readers_log` | what names, positions and GTID sets mean to a reader; `start` has the answers |
| `position_start`, `gtid_start`, `mariadb_start` | its rules for each kind of offset |
| `file_heads`, `namesakes` | positions before a file's first transaction, and names that several sources have used |
| `rivals` | whether an offset in such a file has two meanings |
| `early_offsets` | the error for an offset before the relay's start |
| `start_search` | the wait until an offset can be served |
| `head_start`, `source_reports` | handling of replicas that are ahead of the relay |
| `ahead_gate`, `late_arrivals` | refusal of a reader that was ahead, after the source has used its GTIDs again |
| `closed_files` | the wait of a non-blocking dump for the rest of a closed file |
| `same_server` | refusal of a replica with the source's identity |
| `dump`, `session` | the sending loop, and the choice of events to send |
| `gap_stops` | the error for a replica that needs transactions the relay never received |
| `reader_stops` | the error before a transaction of a new source that the reader would misread |
| `mariadb_gaps` | on which side of a gap without a GTID set a MariaDB replica is |
| `unreceived_files` | where the log goes on after a file that never came |
| `made_events`, `adapter` | generated events, and replacement of unsupported events |
| `reader_memory`, `conversion` | what libraries need that remember table numbers, or whether events have checksums |
| `resumption` | the table maps for a library that resumes inside a statement |
| `emptier` | empty transactions in place of those that a MariaDB recovery skips |
| `output`, `large_event` | writing MySQL packets to the socket, and those of a large event piece by piece |
| `filtered_output`, `filter_steps`, `transaction_bounds` | streams that are limited to some tables (`--tables`) |
| `list_change` | a changed list of tables for a running dump |
| `prepared_search`, `trigger_search` | the table filter's lookups in earlier binlog events |
| `shared_sender`, `next_packets` | sending new events to all caught-up replicas together |
"""
