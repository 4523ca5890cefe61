"""Brings a site from its present state to the chosen step: the work of `kingbus setup apply`.

| module | contains |
|---|---|
| `plan`, `relay_plan` | the changes that remain, and their risks; the same for a relay-only site |
| `start`, `backlog` | where a new relay begins; the wait for its copy of the primary's files |
| `login_plan` | the relay's users that go with a lost server, and those that copies get |
| `snapshot_account` | the account with which connectors read the tables |
| `rehearsal` | tries the replicas' moves before the relay pulls |
| `context`, `machines`, `replication` | what the steps share; those for nodes and servers; the other steps |
| `runner`, `goal` | makes the plan, and performs it from a table; waits for the result |
"""
