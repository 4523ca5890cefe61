"""Implements `kingbus recover undo`, which reverts the row changes of selected transactions on the running source.

`runner` performs the undo in one transaction over the connection of `session`, and `reports` holds the result. `plans`
and `preparation` read the options, the binlog and the table definitions. `stages`, `stage_tables` and `table_work`
build and run the SQL for one table, and `preview` predicts the outcome for a dry run, for which `reinsertion` is the
shortcut after a plain DELETE.

`checks`, `hazards` and `rights` refuse unsafe undos. `former_definitions` checks later DDL, and `triggers` handles
triggers. `rotations` and `swaps` handle tables that were replaced since, and `shadow_tables` and `unknown_copies` the
copies made by online schema changes.

`announcement` tells the event journal of an applied undo.

`later_changes` lists what has happened since the mistake.
"""
