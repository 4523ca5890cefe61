"""Carries a source's dump from the socket into the log.

| module | contains |
|---|---|
| `pump`, `batch_delay`, `dated_stream` | reads the socket, gathers batches, and dates them |
| `column_watch` | stops readers where a new source logs a table with other columns |
| `pipeline` | the batches that are in flight |
| `acknowledger` | semi-sync acknowledgements, and their end with leadership |
"""
