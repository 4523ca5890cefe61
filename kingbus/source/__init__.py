"""Pulls a source's binary log into the relay.

| module | contains |
|---|---|
| `decision` | whether a server is pulled from: the only module that decides it |
| `server_info`, `history`, `content`, `group` | its inputs: settings, GTID sets, transactions |
| `inquiry`, `proof`, `witnesses` | ask a server until there is a decision; compare transactions |
| `records` | the chosen source and differing histories, in the log |
| `receiver` | when to connect, retries, the status |
| `sessions` | the steps of a session |
| `pump`, `batch_delay`, `dated_stream` | the dump's way from the socket into the log |
| `pipeline` | the batches that are in flight |
| `acknowledger`, `semi_sync_exit` | semi-sync acknowledgements, and their end with leadership |
| `promise`, `lapses` | whether a commit that the source confirms is safe, and how many were not |
| `watch` | changes at the source during a session |
| `lookout`, `group_role` | poll the other servers, and a group's members, during a session |
| `login_check` | whether the source would accept the next login |
| `candidates` | the same for an operator's requests |
| `fitness`, `survey`, `expiry` | advice on a server's settings before it is stored |
| `mode_change` | the change from positions to GTIDs |
| `commands`, `questions` | the commands and the SQL that are sent to a source |
| `connection`, `compressed_socket`, `driver`, `driver_errors` | the connection, on top of PyMySQL |
| `statement_link` | a connection that carries a client's statements |
| `tls`, `parsec` | TLS, and a login that PyMySQL lacks |
| `clear_login` | whether a server may learn the password |
"""
