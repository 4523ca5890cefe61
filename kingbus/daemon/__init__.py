"""Runs one kingbus node as a process.

`process` is the entry point, `startup` prepares the node, `wiring` builds its components, and
`node_process` starts and stops their tasks. `side_tasks` restarts failed background tasks, and
`supervisor` reports to systemd.

`channel` and `channels` run the replication channels, `configured` copies settings from the
configuration file into the Raft log, and `endpoints`, `authentication` and `tls` serve and protect
the admin API. `cluster_view` and `channel_view` answer queries about the cluster and its channels.

`disk`, `full_disk`, `capacity` and `packer` manage disk space. `healer` and `peer_entries` repair a
corrupt Raft log. `copy`, `reopening`, `replay` and `freshness` handle a member that is far behind.
`node_problems`, `measures` and the gauge modules report status and metrics.
"""

from kingbus.daemon.process import main
from kingbus.daemon.startup.options import NO_PEER_URL, NodeOptions, StartRefusedError, options_of

__all__ = ["NO_PEER_URL", "NodeOptions", "StartRefusedError", "main", "options_of"]
