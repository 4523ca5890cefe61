"""Reports the status and health of this node and of the whole cluster.

`node_status` and `node_health` serve `/status` and the health checks. `cluster_status` collects the reports of all
nodes, with their `proxy_report`.
`examiner` and `admin_ports` find the cluster's problems. `backlogs` measures how far a node lags, and `history`
keeps recent throughput and lag. `refused_replicas`, `differing_keys` and `peer_notes` derive problems from several
nodes' reports. `postponed_tls` lets the listeners demand TLS once no reader needs clear text. `models` has the replies.
"""
