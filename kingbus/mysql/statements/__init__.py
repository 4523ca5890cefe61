"""The one reader of logged SQL, for search, filter, recovery and undo. Pure.

| module | contains |
|---|---|
| `reader` | the tokens of a statement, by its character set and `sql_mode` |
| `parser` | the grammar, as far as it tells verb, object, tables and effect |
| `statement` | `Statement`, by which every caller decides |
| `alterations` | what the clauses of an ALTER TABLE do to columns and rows |
| `additions` | the DDL whose order against other writes does not matter |
| `dependence` | the statements whose result may depend on an addition |
| `redefinitions` | which columns a statement can have changed |
| `column_specs` | the definition of one column |
| `reach` | the functions that a change calls, and the tables or views that it reads |
| `side_effects` | the views and triggers that the log has shown |
| `bookkeeping` | the changes that servers and tools log as statements in any format |
| `summary` | what a whole transaction changes, and whether that is only a provider's bookkeeping |
| `table_definitions` | the tables that a definition refers to |
| `query_events` | QUERY events, taken apart and put together |
"""
