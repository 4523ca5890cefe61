"""The one reader of logged SQL, for search, filter, recovery and undo. Pure.

| module | contains |
|---|---|
| `reader` | the tokens of a statement, by its character set and `sql_mode` |
| `statement` | what a statement does, and to which tables |
| `table_definitions`, `programs` | the other tables in a definition; the name of a stored program |
| `query_events` | QUERY events, taken apart and put together |
| `phrases` | compares typed text with statements, for `binlog find --statement` |
"""
