"""Builds the objects of a node, and registers the calls that other members make to them.

Each module builds one group from the groups above it in this table. Nothing here runs a task.

| module | builds |
|---|---|
| `consensus` | the transport and the Raft driver |
| `retention` | the purger, and what members know about each other's replicas |
| `security` | the cluster key and all certificates |
| `control_plane` | operations and access, the features' additions, journal, HTTP, problems, the watch on the files |
| `parts` | all of these in order, the channels, and the steps of the reconcile loop |
"""
