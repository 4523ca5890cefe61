"""Serves replicas and other clients of the binary log.

| module | contains |
|---|---|
| `binlog_server`, `connections` | the listener and its open connections |
| `client`, `server_context` | one client's commands, and what it uses of the server |
| `client_login`, `client_wire` | its login, and its bytes |
| `pass_through`, `source_answers` | statements that go to the source, and amended answers |
| `source_access`, `source_session`, `answer_copy` | a client's session at the source |
| `secure_stream`, `compressed_stream` | TLS and compression on its connection |
| `session_rights`, `same_server` | clients whose user has changed, and copies of the source |
| `client_dump`, `replica_acks` | a dump on a client's connection, and semi-sync acknowledgements |
| `dump_command`, `dump_request` | what a client asks for |
| `start_search`, `dump_start`, `mariadb_start` | where a dump starts, or why it is refused |
| `head_start`, `source_reports` | replicas that are ahead of the relay, and what the source has |
| `dump`, `dump_session` | the dump, and which events it sends |
| `filter_record` | noting in the log that a server reads with a table filter |
| `gap_stops` | the error at an accepted gap |
| `made_events`, `adapter` | artificial events, and events that a client does not know |
| `dump_output`, `streams` | packets, and sending them |
| `filtered_output`, `transaction_bounds`, `prepared_search` | dumps with `--tables` |
| `attempts` | the addresses from which replicas were refused |
| `shared_sender`, `next_packets` | what is sent to all dumps at the end of the log together |
| `served_properties`, `certificate` | what this node reports of itself, and its TLS certificate |
| `source_nodes`, `neighbours` | the nodes and their replicas, as reported by the members |
| `distribution` | which node each replica should use |
"""
