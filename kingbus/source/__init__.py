"""Pulls a source's binary log into the relay.

| module | contains |
|---|---|
| `receiver` | when to connect, to which candidate, retries, the status |
| `faults` | what `kingbus doctor` recognises in that status |
| `sessions` | the steps of a session |
| `pump`, `gathering`, `dated_stream` | the dump's way from the socket into the log |
| `acknowledging`, `parting` | semi-sync acknowledgements, and their end with leadership |
| `watch` | changes of the source's settings during a session |
| `candidates` | checks of a source before a session |
| `facts` | the properties of a source, and whether its transactions fit the relay's |
| `fitness`, `examining`, `survey` | whether its settings fit, and the check before it is stored |
| `expiry` | how long it keeps its binary log, also at providers |
| `group`, `following` | sources that are a replication group, and which member to pull from |
| `comparing` | compares candidates with the relay, to choose the next source |
| `history`, `witnesses`, `differing` | sources that lost history and write another one |
| `mode_change` | the change from positions to GTIDs |
| `commands`, `questions` | the commands and the SQL that are sent to a source |
| `connection`, `compressed_socket`, `driver`, `driver_errors` | the connection, on top of PyMySQL |
| `tls`, `clear_login`, `parsec` | TLS, and logins that PyMySQL lacks |
"""
