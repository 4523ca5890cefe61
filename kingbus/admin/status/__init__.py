"""Reports the status and health of this node and of the whole cluster.

`node_status` and `node_health` serve `/status` and the health checks. `cluster_status` collects the reports of all
nodes, and `peer_notes` derives problems from several of them. `examiner` and `admin_ports` find the cluster's problems.
`backlogs` measures how far a node lags, and `history` keeps recent throughput and lag. `postponed_tls` lets the
listeners demand TLS once no reader needs clear text. `models` has the replies.
"""
