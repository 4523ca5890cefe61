"""MySQL and MariaDB servers: how kingbus logs in to one, what it asks, and what the answers mean.

| module | contains |
|---|---|
| `client`, `errors`, `privileges` | the blocking client of commands, its errors, its privileges |
| `session_settings` | the local address and the settings of every session that kingbus opens for itself |
| `login_policy` | which servers may get the password of that client |
| `reader` | the queries that commands and the receiver share |
| `server` | that client with the operator's login |
| `read_facts`, `locks` | reads the facts of a server; its locks, and what its applier waits for |
| `disk_counters` | whether a disk makes progress |
| `hourly_limits` | keeps polls within the hourly limits of the relay's account |
| `hung_polls` | keeps a poll that hangs from being repeated beside itself |
| `facts`, `json_form` | those facts, and their form in the admin API |
| `start_faults` | what its machine's files show to be wrong with its start and stop |
| `sighting` | the signs that a server's rows may not match its GTIDs |
| `replica_status` | a row of a server's replica status |
| `attachment` | the statements that attach a replica |
| `dialect` | the replication statements of each flavor and version |
| `foreign_keys` | the foreign keys between a server's tables |
| `connection` | the receiver's connection to a source |
| `login_tokens`, `rds_signer` | the tokens with which it logs in at Amazon RDS |
| `statement_link` | a connection that carries a client's statements |
| `questions`, `server_info` | the SQL that a source is asked, and its answers |
| `identity` | the name by which the cluster recognizes a server |
| `copies` | which given-up transactions a reader still needs after a copy tool |
| `log_heads` | the beginnings of a primary's recent files, and the one with which a new relay begins |
| `survey` | further settings, for the check before a source is stored |
| `semi_sync` | whether a commit that the source confirms is safe |
| `reserved_connection` | the privilege with which the relay logs in at a full source |
| `group` | a source's place in a replication group |
| `behaviour/` | whether a candidate treats applications as the primary does |
| `wire/` | the client side of the protocol |
"""
