"""Compares the tables and rows of two servers while applications write: `instance verify`.

| module | contains |
|---|---|
| `runner` | one run: the checks, the list of tables, and the record of the result |
| `tables` | the comparison of one table, from chunks down to rows and columns |
| `pair` | reads both servers at once, at a common GTID position |
| `evidence` | decides from repeated reads whether a value is equal or different; pure |
| `queries` | the SQL that hashes rows and selects ranges of keys; pure |
| `definitions` | a table's columns and indexes, in one form for all versions |
"""
