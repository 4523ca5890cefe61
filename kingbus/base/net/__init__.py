"""Sockets that listen, the limits on what they accept, and the addresses of host names.

| module | contains |
|---|---|
| `sockets` | opening the sockets that kingbus listens on |
| `connection_limits` | accepting connections, and which one to close when there are too many |
| `idle_reads` | reading the sockets of the fast path without waking their tasks |
| `resolver`, `lookups` | the last good address of each host name, for all outgoing connections |
| `own_machine` | the network address behind a machine's own name, where that is a loopback address |
| `socket_owner` | which user of this machine has opened a connection |
| `open_files` | the process's limit of open files, and each port's share |
| `tls_failures` | keeping the failure of one TLS connection from breaking another one |
"""
