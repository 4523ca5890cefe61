"""Admin operations for user accounts, and authentication for the admin API.

`changes` has the routes that create, change and drop accounts, and `plan` turns each request into a Raft log command.
`capture_checks` and `source_logins` test the `--tables` and `--queries-as` options. The latter also keeps which
accounts for `--queries-as` the source refuses. `logins` checks user names and passwords. `models` has the bodies and
replies.
"""
