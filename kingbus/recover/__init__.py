"""Finds a mistake in the binary log, and takes it back: at the running source, or on a restored backup.

| folder | runs in | contains |
|---|---|---|
| `commands/` | the command | `kingbus recover` and `kingbus binlog find` |
| `undo/` | the command | takes transactions back on the running source |
| `run/` | the command | brings a restored server to a chosen end |
| `mistakes/` | the command | what these two know about a mistake and about the later changes of its tables |
| `node/` | a node | the routes, and the temporary users of recoveries |
| `plan/` | a node | what a recovery needs, and what depends on transactions that it leaves out |
| `search/` | a node | transactions found by time, GTID, table or statement |
"""
