"""Forwards a client's SQL statements to the source server, for user accounts that have query forwarding
(`--queries-as`).
| module | contains |
|---|---|
| `pass_through` | the choice whether the source or the relay answers a command |
| `log_view`, `source_statements`, `source_answers` | rewrites that show the relay's binlog |
| `source_access`, `source_session` | logins at the source, and a client's session there, whose responses are copied |
"""
