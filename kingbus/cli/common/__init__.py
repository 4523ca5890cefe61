"""What all commands share.

| module | contains |
|---|---|
| `options`, `option_values`, `server_url` | the shared options, and the parsers of their values |
| `selection` | the options that choose transactions, and their summary |
| `errors`, `output`, `progress_bar` | usage errors, and what commands print |
| `help_sections` | the sections of commands and options in `--help` |
| `work_left` | the steps that a command leaves to the operator |
| `descriptions` | the state of a source, a listener and an archive in words |
| `connection`, `member_client` | clients of the admin API; a login's asks the next member |
| `any_member` | for a failover, which also moves to another member after --admin |
| `logins`, `trust` | the stored logins, and how a node's certificate is verified |
| `cluster_identity` | what tells the login's cluster from another |
"""
