"""Brings a site from its present state to the chosen step: the work of `kingbus setup apply`.

| module | contains |
|---|---|
| `plan` | the changes that remain, and their risks; the relay's users that go with a lost server, or that copies get |
| `rehearsal` | tries the replicas' moves before the relay pulls |
| `context`, `machines` | what the steps share; those for nodes and servers |
| `replication` | the other steps, with the wait for the relay's first copy, and the connectors' account |
| `runner` | makes the plan, performs it from a table, and waits for the result |
"""
