"""Carries a source's dump from the socket into the log.

| module | contains |
|---|---|
| `pump`, `batch_delay`, `dated_stream` | reads the socket, gathers batches, and dates them |
| `column_watch`, `former_tables`, `table_events` | stop readers where a new source logs a table with other columns |
| `pipeline` | the batches that are in flight |
| `acknowledger`, `semi_sync_exit` | semi-sync acknowledgements, and their end with leadership |
"""
