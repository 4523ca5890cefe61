"""Replicates a source's binary log into the relay. The task that does this on the leader is called the receiver.

| module | contains |
|---|---|
| `receiver` | the main loop: when to connect to the source, and when to retry |
| `host` | what the node gives to the receiver |
| `damage` | whether a binlog file at the source is damaged |
| `status` | the receiver's status, as shown to operators, and whether it may pause for a reader of the log |
| `start_check` | whether a stopped receiver could be started |
| `sessions` | the steps of one replication session, from the login to the binlog dump |
| `session_plan` | checks of a source's configuration; where a session starts |
| `session_state` | what is known of the current session |
| `advice` | advice on a server's settings before it is stored |
| `modes` | the mode and the start that `auto` stands for; the change from positions to GTIDs |
| `spare` | idle connections to the source, for times when it accepts no new login |
| `polling` | changes at the source that end a session or go into the log, such as whether a failover loses commits |
| `choice/` | decides which database server is the source |
| `disk/` | finds out whether commits hang at the source's own disk |
| `reach/` | finds out whether the nodes reach the source |
| `stream/` | carries the binlog events from the socket into the Raft log |
| `monitor/` | polls the database servers for changes during a session |
"""
