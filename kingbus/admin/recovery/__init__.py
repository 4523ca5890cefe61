"""Operations for point-in-time recovery.

| module | contains |
|---|---|
| `recoveries` | the routes, and the users that see the log up to an end |
| `plan` | how to bring a backup to that end |
| `filter_plan` | the part of a plan that is about only some tables |
"""
