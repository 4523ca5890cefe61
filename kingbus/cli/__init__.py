"""The command line. `main.main` starts it, `command_line` names the module of each of the relay's commands, and
`features` lets the features add theirs.

The command `kingbus X` is in `X.py` or `X/`, but `logout` is in `login`, `leave` in `join`, `audit` in `events`, and
`key` in `ca`. `common` has the code that commands share. Commands call the admin API through the typed methods of
`AdminClient`, and import slow modules only when they run. `health_probe` is no command, but the health check of the
container image, and `chart_hook` is the Job of the Helm chart.
"""
