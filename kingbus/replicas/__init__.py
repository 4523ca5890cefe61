"""Serves replicas and other clients of the binary log.

| module | contains |
|---|---|
| `server/` | the listener, and each client's login and commands |
| `dump/` | where a dump starts, and what it sends |
| `proxy/` | statements that are passed on to the source |
| `nodes/` | which node each replica should use |
| `wire/` | the bytes of a connection |
| `connections` | the open connections |
| `attempts` | the addresses from which replicas were refused |
| `replica_acks` | semi-sync acknowledgements of replicas |
"""
