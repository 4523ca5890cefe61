"""What a mistake did, and what happened to its tables and rows afterwards.

An undo and a recovery share this library. It changes no server.

| module | contains |
|---|---|
| `finding`, `selection`, `summary` | the transactions that the operator calls the mistake |
| `history` | asks the relay for transactions |
| `log/` | what the log says was done to the rows |
| `migrations` | reads the DDL around the mistake |
| `columns/` | matches the columns of old row images with today's columns |
| `data_migrations` | the later transactions that filled columns without the mistake's rows |
| `shapes` | the server's tables |
| `comparison`, `lookups` | whether a server has a logged row |
| `row_files` | saves rows that the operator has to check |
| `errors` | the refusal of a result that cannot be exact |
"""
