"""Implements the binlog dump, the stream of events that a replica requests with COM_BINLOG_DUMP or
COM_BINLOG_DUMP_GTID.
| module | contains |
|---|---|
| `request` | the client's request, and a changed list of tables for a running dump |
| `readers_log` | what names, positions and GTID sets mean to a reader; `start` has the answers |
| `position_start`, `gtid_start`, `mariadb_start` | its rules for each kind of offset |
| `file_heads`, `namesakes` | positions before a file's first transaction, and names that several sources have used |
| `rivals` | whether an offset in such a file has two meanings |
| `start_search` | the wait until an offset can be served |
| `head_start`, `source_reports` | handling of replicas that are ahead of the relay |
| `ahead_gate` | refusal of a reader that was ahead, after the source has used its GTIDs again |
| `closed_files` | the wait of a non-blocking dump for the rest of a closed file |
| `same_server` | refusal of a replica with the source's identity |
| `dump`, `session` | the sending loop, and the choice of events to send |
| `gap_stops` | the errors at transactions that the relay never received, or that a reader would misread |
| `unreceived_files` | where the log goes on after a file that never came |
| `made_events`, `adapter` | generated events, and replacement of unsupported events and of skipped transactions |
| `reader_memory` | what libraries need that remember table numbers, or whether events have checksums |
| `resumption` | the table maps for a library that resumes inside a statement |
| `output` | writing MySQL packets to the socket, and those of a large event piece by piece |
| `filtered_output` | streams that are limited to some tables (`--tables`) |
| `shared_sender`, `next_packets` | sending new events to all caught-up replicas together |
"""
