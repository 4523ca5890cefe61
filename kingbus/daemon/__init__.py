"""Runs one kingbus node as a process.

| module | contains |
|---|---|
| `process` | one process, from its options to its exit code |
| `config` | the configuration file, and the credentials that it names |
| `offline` | work on the directory of a stopped node |
| `startup`, `waiting_ports` | what happens before the node runs, and what its ports answer meanwhile |
| `features` | the list of the features, and how they join a node |
| `wiring` | how the node's objects are built |
| `node_process` | its tree of tasks, and the order in which they start and stop |
| `copy`, `reopening` | copying a peer's files; closing the node to replace its own |
| `comparison` | finding members whose logs differ |
| `side_tasks` | what the failure of a task means if commits do not need it; the loop that applies settings |
| `cluster_view` | queries about the cluster |
| `channel`, `channels` | one channel; all channels, queries across them, and what the failure of one means |
| `configured` | how the settings of the file get into the log |
| `host_names` | the names that the node looks up before it needs them |
| `tls` | the node's certificates |
| `endpoints`, `authentication` | the admin API and the metrics, and who may use them |
| `attributes` | what this member publishes |
| `identity` | the log id, which is behind a cluster's server ids and uuids |
| `trial` | whether a restored cluster replaces a lost one |
| `replica_memory` | known replicas, over a restart |
| `timekeeper` | the proven time, by which things expire |
| `disk`, `full_disk`, `capacity` | use of the reserve, a full disk, and whether more fits |
| `cpu` | a lack of CPU time, and the limits of control groups |
| `duties` | whether this node and the other voters have what a leader needs |
| `packer` | when closed segments are packed |
| `log_repairer` | repairing a damaged log, with entries from peers |
| `replay`, `freshness` | the reserve and the logins of a member that catches up |
| `measures`, `gauges` | what the node reports about itself |
| `supervisor` | the `ready` line, and systemd |
"""
