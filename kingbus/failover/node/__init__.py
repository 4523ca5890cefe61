"""The Raft leader's side of replacing the source server.

| module | contains |
|---|---|
| `register` | how all of this joins a node, and each of its channels |
| `instances`, `instance_watch` | the recorded database servers, and what the leader sees of them |
| `server_routes` | the routes with which any node shows them |
| `suspects`, `suspect_advice` | servers with possibly incomplete data, and what to do about them |
| `stopped_replicas` | when a recorded replica counts as stopped |
| `differences` | how the guards find the candidates to differ from the source |
| `binlog_ends` | bookmarks in the binary logs of the candidates |
| `promotions`, `promotion_record`, `promotion_evidence` | the record of a replica's promotion |
| `events` | a promotion's steps in the journal |
| `reviews` | what promotions have left undone |
| `guards`, `approvals` | the guards' reports, and the addresses at which they may log in |
| `readiness` | whether the status says that a failover is ready, and what to do if it is not |
| `guard_failures` | what the guards have left undone, and the problems made of it |
| `departures` | having the guards move a leaving node's replicas |
| `proxies` | the applications' proxies, and which server is their primary |
"""
