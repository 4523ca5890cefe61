"""What kingbus knows about MySQL and MariaDB. Only `servers` does I/O.

| folder | contains |
|---|---|
| `protocol/` | the client and server protocol: packets, logins, results and errors |
| `binlog/` | events, GTID sets, and the parser that cuts a dump into batches |
| `statements/` | the one reader of logged SQL |
| `rows/` | row events as values and as exact SQL |
| `servers/` | a running server: its client, dialect, privileges and facts |
"""
