"""The one reader of logged SQL, for search, filter, recovery and undo. Pure.

| module | contains |
|---|---|
| `reader` | the tokens of a statement, by its character set and `sql_mode` |
| `parser` | the grammar, as far as it tells verb, object, tables and effect |
| `statement` | `Statement`, by which every caller decides |
| `table_definitions` | the tables that a definition refers to |
| `programs` | whether a trigger's body may write |
| `query_events` | QUERY events, taken apart and put together |
| `phrases` | compares typed text with statements, for `binlog find --statement` |
"""
