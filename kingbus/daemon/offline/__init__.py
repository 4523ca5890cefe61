"""Work on the data directory of a stopped node.

| module | contains |
|---|---|
| `force_new_cluster` | making one member the only voter, after the loss of a majority |
| `repair` | replacing damaged entries with a peer's |
| `restore` | creating a new cluster's first directory from an archive |
"""
