"""The journal: what happened in the cluster, as the leader sees it.

| module | contains |
|---|---|
| `observations` | the present state of the cluster |
| `failovers` | the steps of a promotion, and what becomes of the old source |
| `news` | which changes get a line |
| `writer`, `reader` | replicating the lines, and reading them |
| `webhook` | sending them to an external program |
"""
