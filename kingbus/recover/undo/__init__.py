"""Implements `kingbus recover undo`, which reverts the row changes of selected transactions on the running source.

`runner` performs the undo in one transaction over the connection of `session`, and `reports` holds the result. `plans`
and `preparation` read the options, the binlog and the table definitions, and list what has happened since the mistake.
`stages`, `stage_tables` and `table_work` build and run the SQL for one table, and `preview` predicts the outcome for a
dry run.

`checks`, `hazards` and `rights` refuse unsafe undos. `former_definitions` checks later DDL, and `triggers` handles
triggers. `swaps` handles tables that were replaced since, and `shadow_tables` the copies made by schema changes.
"""
