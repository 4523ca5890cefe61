"""MySQL and MariaDB servers: how kingbus logs in to one, what it asks, and what the answers mean.

| module | contains |
|---|---|
| `client`, `errors`, `privileges` | the blocking client of commands, its errors, its privileges |
| `session_settings` | the settings of every session that kingbus opens for itself |
| `login_policy` | which servers may get the password of that client |
| `own_server` | the address from which to log in at this machine's own server |
| `reader` | the queries that commands and the receiver share |
| `server` | that client with the operator's login |
| `read_facts`, `locks` | reads the facts of a server |
| `blocked_applier`, `disk_counters` | what an applier waits for; whether a disk makes progress |
| `stuck_commit` | whether a commit is stuck inside MariaDB's storage engine |
| `hourly_limits` | keeps polls within the hourly limits of the relay's account |
| `hung_polls` | keeps a poll that hangs from being repeated beside itself |
| `facts`, `json_form` | those facts, and their form in the admin API |
| `start_faults` | what its machine's files show to be wrong with its start and stop |
| `sighting` | the signs that a server's rows may not match its GTIDs |
| `replica_status` | a row of a server's replica status |
| `dialect` | the replication statements of each flavor and version |
| `foreign_keys` | the foreign keys between a server's tables |
| `connection` | the receiver's connection to a source |
| `login_tokens`, `rds_signer` | the tokens with which it logs in at Amazon RDS |
| `statement_link` | a connection that carries a client's statements |
| `questions`, `server_info` | the SQL that a source is asked, and its answers |
| `session_plan` | checks of a source's configuration; where a session starts |
| `log_heads`, `recent_start` | the beginnings of a primary's recent files; the one with which a new relay begins |
| `survey`, `expiry` | further settings, for the check before a source is stored |
| `semi_sync` | whether a commit that the source confirms is safe |
| `reserved_connection` | the privilege with which the relay logs in at a full source |
| `group` | a source's place in a replication group |
| `behaviour/` | whether a candidate treats applications as the primary does |
| `wire/` | the client side of the protocol |
"""
