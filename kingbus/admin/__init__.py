"""The admin edge: operations on the node and the cluster, and their HTTP form.

`operations.Operations` has the operations, `forwarding` brings those of the leader there,
`app.create_app` maps HTTP to them, `serving` listens, `client.AdminClient` is the client for the
command line.

| module | contains |
|---|---|
| `operations`, `present` | the operations, and waiting for the present state |
| `routes`, `leader`, `forwarding`, `packing` | the leader's operations, and the way there |
| `proposing` | proposals that every member understands |
| `members`, `join_tokens` | changes of the membership |
| `cluster_settings` | channels, backups and other settings of the cluster |
| `cluster_key`, `certificate`, `rotation`, `issuing` | the cluster's keys and certificates |
| `source`, `source_change`, `failover` | the source of a channel |
| `source_gaps`, `source_report` | gaps and stray transactions, and what the source has now |
| `channel`, `listener` | a channel, and its listener on this node |
| `users`, `accounts`, `sql` | users, and administration by SQL |
| `access`, `callers`, `logins`, `roles`, `rules` | who may use the API |
| `recoveries`, `recovery_plan` | recoveries to a chosen end |
| `status`, `verdict`, `urgent`, `journal` | the state of the cluster, and what has happened |
| `member_warnings`, `refused_replicas` | warnings that need the facts of all members |
| `audit` | who changed what |
| `file_list`, `finding`, `storage`, `archive_checks` | questions about files, log and archive |
| `schema`, `validation` | the bodies of requests |
| `replies`, `views` | the data of replies, and how it is computed |
| `app`, `cluster_routes`, `binlog_routes`, `answers`, `long_reply` | the HTTP routes |
| `errors` | the errors, with their HTTP statuses |
| `page`, `api_page` | the pages for people |
| `serving`, `http_connection`, `http_tls` | HTTP connections |
| `client`, `client_tls`, `token_text` | the command line's side |
"""
