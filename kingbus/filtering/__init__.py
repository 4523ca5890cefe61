"""The stream of a user who may see only some tables. Pure: events go in, events come out.

| module | contains |
|---|---|
| `stream` | the filter of one dump: stored packets in, packets out |
| `kinds`, `event_filter` | the rules, for one event after another |
| `row_runs` | the same rules for many row transactions at once |
| `query_events`, `savepoints` | QUERY events without the names that the user must not see |
| `statements`, `statement_reader`, `table_definitions` | which tables a statement is about |
| `programs` | the names of the views and stored programs that are left out |
| `outbox` | packets, checksums and positions of what is sent |
"""
