"""Spreads replicas over the nodes.

| module | contains |
|---|---|
| `source_nodes`, `neighbours` | the nodes and their replicas, as reported by the members |
| `distribution` | which node each replica should use |
"""
