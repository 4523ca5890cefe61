"""Holds the code that the `kingbus` commands share: options, output, and the connection to a node.
| module | contains |
|---|---|
| `options`, `option_values` | the shared options, and the parsers of their values |
| `output`, `progress_bar` | tables, JSON output and progress bars |
| `outcomes` | the exit codes, usage errors, and the question before a step |
| `help_sections` | the grouping of commands and options in `--help` |
| `work_left` | the follow-up steps that a command prints for the operator, also for a removed member's replicas |
| `descriptions` | readable status fields of a source and a listener |
| `connection`, `member_client` | admin API clients, which can fall back to another member, and the check for GTIDs |
| `any_member` | a connection for long-running commands that switches members even with --admin |
| `logins`, `trust` | the stored logins, and how a node's cluster and certificate are verified |
| `machine_login` | root's login on a node's machine |
| `operator_login`, `password_prompt`, `target_tls` | the login of --as, the question for its password, and its TLS |
"""
