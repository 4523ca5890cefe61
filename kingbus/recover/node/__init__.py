"""Admin operations for searches of the log, and for point-in-time recovery.

| module | contains |
|---|---|
| `register` | how these join a node |
| `find_routes`, `range_routes` | searching the log, also for the check of a user's `--tables`; reading parts of it |
| `recoveries`, `expiry` | the temporary users for whom the binary log stops at a recovery's target; when they end |
| `plan` | how to roll a backup forward to that target, and the effects of recovering only some tables |
"""
