"""Decides which node each replica reads from, and takes replicas away from nodes or from the site.

| module | contains |
|---|---|
| `move` | plans the moves that spread the replicas over the nodes, and points one replica at another node |
| `retire` | takes a database server out of the site, drops its user at the relay, and gives a copy its own |
"""
