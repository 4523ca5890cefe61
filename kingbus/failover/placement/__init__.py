"""Decides which node each replica reads from, and takes replicas away from nodes or from the site.

| module | contains |
|---|---|
| `choice` | the moves that spread the replicas over the nodes; pure |
| `move` | points one replica at another node |
| `retire` | takes a database server out of the site |
| `generated_user` | drops the relay's user of a removed server, and gives a copy its own |
"""
