"""Answers SQL statements as a source does.

| module | contains |
|---|---|
| `queries` | the entry point: one answer for each statement |
| `tokens`, `statements`, `selects`, `expressions`, `admin_statements` | the parsers |
| `selecting`, `evaluation`, `conditions`, `functions`, `gtid_functions` | the answers to SELECT |
| `showing`, `binlog_events`, `replica_status`, `status_values`, `server_lists` | those to SHOW |
| `tables`, `table_columns`, `source_list` | information_schema and performance_schema |
| `administration`, `audited` | administrative statements, and their lines in the audit log |
| `users`, `hosts`, `user_table` | users, their hosts and rights, and how they are shown |
| `requirement`, `revoked` | what logins require of TLS, and revoked certificates |
| `session`, `system_variables`, `user_variables`, `prepared` | the state of a connection |
| `failover_tools` | the answers that keep a relay from being promoted |
| `budget` | the limit of work for a statement |
"""
