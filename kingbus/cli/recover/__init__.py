"""`kingbus recover`: brings a restored server to a chosen end.

`target` sends SQL to that server, `steps`, `nodes`, `checks` and `evidence` decide, `reservations`
has the warnings, `runner` performs the steps, and `commands` and `recoveries` have the
commands.

`scope` and `selection` check the tables of `--only`.
"""
