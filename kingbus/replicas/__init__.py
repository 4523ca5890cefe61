"""Serves replicas and other clients of the binary log.

| module | contains |
|---|---|
| `binlog_server`, `connections` | the listener and its open connections |
| `client` | one client's login and statements |
| `secure_stream`, `compressed_stream` | TLS and compression on its connection |
| `standing`, `same_server` | clients whose user has changed, and copies of the source |
| `client_dump`, `replica_acks` | a dump on a client's connection, and semi-sync acknowledgements |
| `dump_command`, `dump_request` | what a client asks for |
| `start_search`, `dump_start`, `mariadb_start` | where a dump starts, or why it is refused |
| `head_start`, `source_reports` | replicas that are ahead of the relay, and what the source has |
| `dump`, `dump_session` | the dump, and which events it sends |
| `gap_stops` | the error at an accepted gap |
| `made_events`, `adapting` | artificial events, and events that a client does not know |
| `dump_output` | packets |
| `shared_sender`, `next_packets` | what is sent to all dumps at the end of the log together |
| `served_facts`, `certificate` | the properties that this node reports, and its TLS certificate |
| `source_nodes`, `neighbours` | the nodes and their replicas, as reported by the members |
| `spreading` | which node each replica should use |
"""
