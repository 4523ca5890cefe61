"""Serves the binlog to replicas and other MySQL clients.
| module | contains |
|---|---|
| `server/` | the listening socket, and each client's login and commands |
| `dump/` | the stream of binlog events to one replica |
| `proxy/` | SQL statements that are forwarded to the source |
| `nodes/` | which relay node each replica should connect to |
| `wire/` | socket I/O, TLS and compression |
| `connections` | the list of open connections, and how a reader is recognized when it comes back |
| `attempts` | whether each client address's last login was refused |
| `replica_acks` | semi-sync acknowledgements from replicas |
"""
