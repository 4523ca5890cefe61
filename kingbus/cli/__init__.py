"""The command line, started by `main.main`. Commands import what they need when they run.

| module | contains |
|---|---|
| `main`, `common`, `trust` | the `kingbus` command, and what all commands share |
| `run`, `config_check` | `run`, `join`, `leave` and `config` |
| `status`, `glance`, `events` | `status` and `events` |
| `doctor`, `diagnosis` | `doctor` |
| `login`, `logins`, `issuing`, `rotate` | `login`, `logout`, `ca` and `key` |
| `members`, `token`, `cluster`, `upgrading` | `member`, `token` and `cluster` |
| `source`, `source_check`, `source_failover`, `source_give_up`, `source_options` | `source` |
| `channel` | `channel` |
| `next_source`, `promotion` | the requests of `source failover`, and its `--promote` |
| `server`, `replica`, `user`, `audit` | the commands of these names |
| `binlog`, `binlog_rows`, `rows`, `finding` | `binlog` |
| `binlog_export`, `exporting`, `file_sources` | `binlog export` |
| `archive`, `verifying`, `backup` | `archive` and `backup` |
| `recovering` | `recover` |
| `storage`, `restoring` | `storage` |
| `servers`, `server_url`, `replica_servers` | connections to MySQL servers |
| `progress_bar`, `any_member` | for long commands: their progress, and a member that answers |
"""
