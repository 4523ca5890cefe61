"""What failover, `kingbus source rejoin` and related commands share for working with database servers and the relay.

| module | contains |
|---|---|
| `observations` | the observed state, and whether a read-only source may be made writable |
| `statements`, `rights` | the SQL, and the privileges that it needs |
| `old_source`, `events` | make a server read-only; move scheduled events |
| `channels`, `upstreams` | find the replication channels that deliver the source's transactions |
| `contents` | waits for a replica, and finds tables that a copy lacks |
| `relay_accounts` | finds the relay's accounts at a server, and gives them the reserved connection |
| `handover` | chooses the values of global variables that a promotion gives to the candidate |
| `unlogged` | changes accounts without writing to the binlog |
| `package_upgrade` | recognizes a run of `mariadb-upgrade` |
| `member`, `loop` | the member that a procedure asks; waits with a time limit |
| `relay`, `next_source` | the admin API requests; `relay` also counts replicas by node |
| `roles` | reads the record for the servers that may become replicas, and their logins at the relay |
| `relay_users` | names the relay's generated users, and decides whose they are |
| `replica_tls` | chooses a new channel's TLS settings |
| `setup_site` | recognizes a site that `kingbus setup` has built |
"""
