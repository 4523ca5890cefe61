"""Distributes replicas over the relay cluster's nodes, through MySQL's asynchronous connection failover.
| module | contains |
|---|---|
| `source_nodes`, `neighbours` | each node's address, health and connected replicas |
| `distribution` | which node each replica should connect to |
"""
