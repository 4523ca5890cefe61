"""`kingbus source failover --promote`: the whole failover, with the operator's own login.

| module | contains |
|---|---|
| `observations` | what is observed of the relay, the old source and the candidate |
| `steps`, `rights` | the next step for these states, and the privileges that the steps need; pure |
| `statements` | the SQL of the steps; pure |
| `relay`, `server`, `old_source` | the three parties: how each is asked and changed |
| `next_source` | the two requests to the relay: compare a candidate, and change to it |
| `runner` | observes, decides and performs |
| `relay_only` | a failover without the steps at the servers: `--wait` |
| `loop` | the waiting of both |
"""
