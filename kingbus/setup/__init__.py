"""Takes a primary with replicas to automatic failover: the work of `kingbus setup`.

| package | contains |
|---|---|
| `folder/` | the site's description with its `Kind`, and the files that follow from it |
| `prepare/` | checks the servers, and writes the site's folder |
| `install/` | puts one bundle on this machine |
| `running/` | reads and judges the running site |
| `renewal/` | replaces all secrets |
| `update/` | rewrites the folder from the running site |
| `apply/` | changes the servers and the cluster, from whatever state they are in |

A package imports only those above it.
"""
