"""Purges old binlog files from the relay, and tracks which files the replicas still need.
| module | contains |
|---|---|
| `purger`, `growth` | purging to stay within `reserve-data-size`, and the binlog's growth rate |
| `backpressure`, `readers`, `gate` | pulling more slowly while a purge would overtake a reader |
| `replica_tracker` | the exchange of replica positions between nodes |
| `connectors` | which remembered connector a dump belongs to |
| `protocols` | what this package needs from a channel |
| `replica_needs` | each replica's last known binlog file, and why it disconnected |
"""
