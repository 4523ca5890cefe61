"""The relay: pulls the source's binary log into the Raft log, and serves it.

| folder | contains |
|---|---|
| `source/` | the receiver, and the judge of a new source |
| `state/` | what each command of the log does to the relay state; pure |
| `log/` | the applied log as it is served |
| `replicas/` | the listener, and the dumps |
| `sql/` | the statements that the listener answers |
| `filtering/` | what a user with `--tables` is sent; pure |
| `accounts/` | users, hosts and roles |
| `retention/` | what is purged, and which readers still need it |
"""
