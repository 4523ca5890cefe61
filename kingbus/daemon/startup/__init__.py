"""Prepares a node before its tasks start: builds its options, binds its sockets, opens its data directory, and joins
the cluster if necessary.

| module | contains |
|---|---|
| `start` | the phases of a start, a join and a restart; read this first |
| `options`, `sockets`, `signals` | what the process has before them |
| `waiting` | how a node without a log waits to be admitted |
| `join`, `listed_join` | asking to be added: by `kingbus join`, or because the files list the node |
| `peer_client` | what a starting node asks the members |
| `replacement`, `removed_member` | coming back after lost data, or after a removal |
"""
