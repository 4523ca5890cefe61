"""`kingbus recover undo`: takes transactions back on the running source.

| module | contains |
|---|---|
| `session` | the connection to the server |
| `former_definitions` | whether later DDL may have changed stored values |
| `rotations`, `swaps` | the tables that have taken the name or the place of the mistake's |
| `triggers` | the order that their triggers call for, and what these write |
| `shadow_tables`, `unknown_copies` | the copies that online schema changes make of them |
| `rights` | the privileges that it needs |
| `plans`, `preparation` | its options, and what it reads before it compares rows |
| `checks`, `hazards` | what forbids an undo |
| `preview` | what a dry run foresees by reading |
| `stages`, `stage_tables`, `table_work` | the SQL for one table, and its execution |
| `runner`, `reports` | joins all in one transaction; the result |
"""
