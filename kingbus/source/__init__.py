"""Pulls a source's binary log into the relay.

| module | contains |
|---|---|
| `decision` | whether a server is pulled from: the only module that decides it |
| `facts`, `history`, `content`, `group` | what it goes by: settings, sets, transactions, groups |
| `inquiry`, `proof`, `witnesses` | ask a server until there is a decision; compare transactions |
| `records` | the chosen source and differing histories, in the log |
| `receiver` | when to connect, retries, the status |
| `sessions` | the steps of a session |
| `pump`, `gathering`, `dated_stream` | the dump's way from the socket into the log |
| `acknowledging`, `parting` | semi-sync acknowledgements, and their end with leadership |
| `promise` | whether a commit that the source confirms is safe |
| `watch` | changes at the source during a session |
| `lookout`, `following` | look at the other servers, and at a group's members, during a session |
| `candidates` | the same for an operator's requests |
| `faults` | problems, as `kingbus status` and `doctor` get them |
| `fitness`, `survey`, `expiry` | advice on a server's settings before it is stored |
| `mode_change` | the change from positions to GTIDs |
| `commands`, `questions` | the commands and the SQL that are sent to a source |
| `connection`, `compressed_socket`, `driver`, `driver_errors` | the connection, on top of PyMySQL |
| `tls`, `clear_login`, `parsec` | TLS, and logins that PyMySQL lacks |
"""
