"""Admin operations for searches of the log, and for point-in-time recovery.

| module | contains |
|---|---|
| `register` | how these join a node |
| `find_routes`, `range_routes` | searching the log, and reading parts of it |
| `table_names` | the tables in the log, for the check of a user's `--tables` |
| `recoveries`, `expiry` | the temporary users for whom the binary log stops at a recovery's target; when they end |
| `plan` | how to roll a backup forward to that target, and the effects of recovering only some tables |
"""
