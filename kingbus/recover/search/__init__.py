"""Searches the relay's binlog, including archived files, for transactions by time, GTID, table or SQL text.
| module | contains |
|---|---|
| `question`, `criteria`, `transaction_search` | a search's options, conditions, main loop and XA outcomes |
| `whole_log`, `file_scan` | reading local and archived binlog files in order |
| `prefilter`, `scanner`, `descriptions` | finding and describing the matching transactions |
| `phrases` | comparing typed text with statements, for `binlog find --statement` |
| `row_counts` | counting the rows in row events |
| `history` | `TableHistory`: following tables through renames and online schema changes |
| `table_history` | what happened to one table and its columns between two points |
| `renames` | earlier and later names of the searched tables |
| `connections` | the connection ids of transactions, and source restarts |
| `commit_times` | computing commit times |
| `time_search` | the binlog position for a time, and out-of-order commit times near it |
| `stop_position` | the position at which a point-in-time recovery stops |
| `limits` | what a search cannot find |
| `ranges` | reading chosen transactions or tables' events for an undo |
"""
