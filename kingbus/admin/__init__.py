"""The admin API: operations on the node and the cluster, and the HTTP server that exposes them.

`api` holds the client and the bases of all models, `http` the server and status page, and `service` the forwarding to
the Raft leader and the SQL interface. The operations are grouped by topic in `members`, `keys`, `users`, `channels`,
`files`, `status` and `journal`, with shared helpers in `common`. `health` judges their replies.
"""
