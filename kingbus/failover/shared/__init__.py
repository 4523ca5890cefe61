"""Building blocks that failover, `kingbus source rejoin` and related commands share for working with database servers
and the relay.

`observations`, `statements` and `rights` define observed state, SQL and privileges.
`old_source` makes a server read-only, `plugin` installs semi-sync, `events` moves scheduled events, and `catching_up`
waits for a replica. `channels` and `upstreams` find the replication channels that deliver the source's transactions.
`relay_accounts` finds the relay's accounts at a server, and `reserved_grant` gives them the reserved connection.
`unlogged` changes accounts without writing to the binlog. `lock_holder` finds and ends the session that holds a lock.

`read_only` decides whether a read-only source may be made writable, and `exit_notice` warns the guards before semi-sync
is switched off. `relay`, `next_source`, `record` and `sightings` send admin API requests, and
`relay_users` names the replication users created on the relay. `node_load` counts the replicas at each node.
`package_upgrade` recognizes a run of `mariadb-upgrade`.
`member` is the member that a procedure asks, and `loop` waits with a time limit. `roles` reads the record for the
servers that may become replicas, and `contents` finds tables that a copy lacks.
`logins` decides which of those users go with a server or are borrowed, from what `login_survey` reads.
`replica_tls` chooses a new channel's TLS settings, and
`setup_site` recognizes a site that `kingbus setup` has built.
"""
