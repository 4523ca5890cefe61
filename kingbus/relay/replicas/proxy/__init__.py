"""Forwards a client's SQL statements to the source server, for user accounts that have query forwarding
(`--queries-as`).
| module | contains |
|---|---|
| `pass_through` | the choice whether the source or the relay answers a command |
| `log_view`, `source_statements`, `source_answers` | rewrites that show the relay's binlog |
| `source_access`, `source_session` | logins at the source, and a client's session there |
| `position_checks` | whether the source's positions can be named, without GTIDs |
| `pending_commits` | the wait for commits that readers can already have, before a position is given out |
| `offset_checks` | the value of `gtid_purged` while Debezium checks its offset |
| `answer_copy` | copying the source's responses to the client |
"""
