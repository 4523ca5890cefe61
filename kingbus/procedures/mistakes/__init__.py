"""What a mistake did, and what happened to its tables and rows afterwards.

An undo and a recovery share this library. It changes no server.

| module | contains |
|---|---|
| `finding`, `selection`, `summary` | the transactions that the operator calls the mistake |
| `history` | asks the relay for transactions |
| `log/` | what the log says was done to the rows |
| `migrations` | reads the DDL around the mistake |
| `columns/` | matches the columns of old row images with today's columns |
| `shapes` | the server's tables |
| `errors` | the refusal of a result that cannot be exact |
"""
