"""Answers SQL statements as a source does.

| module | contains |
|---|---|
| `queries` | the entry point: one answer for each statement |
| `tokens`, `statements`, `selects`, `expressions`, `admin_statements` | the parsers |
| `syntax_tree` | parsed queries and expressions |
| `select_results`, `evaluation`, `conditions` | the results of SELECT |
| `functions`, `gtid_functions` | the functions that expressions may call |
| `show_results`, `binlog_events`, `replica_status` | the results of SHOW |
| `server_lists` | lists such as collations |
| `tables`, `table_columns`, `source_list` | status variables, information_schema and performance_schema |
| `version_columns` | the columns in which server versions differ |
| `administration`, `audit_text` | administrative statements, and their lines in the audit log |
| `user_table` | how users and their grants are shown |
| `session`, `system_variables`, `user_variables`, `prepared` | the state of a connection |
| `routes` | who answers a user whose statements pass through |
| `budget` | the limit of work for a statement |
"""
