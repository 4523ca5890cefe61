"""`kingbus recover run`: brings a restored server to a chosen end.

| module | contains |
|---|---|
| `backup`, `dump_contents` | what a backup contains: its position, its rows and its end |
| `target`, `target_status`, `own_log` | the server: its SQL, its state, and its own binary log |
| `rights` | the privileges that it needs |
| `checks`, `warnings` | what forbids a recovery, and what the operator must know |
| `start` | whether the server stands where its GTID set says |
| `samples`, `logged_rows` | compares some of its rows with the log |
| `mistakes`, `touched_rows` | looks up all rows of the mistake |
| `migrations`, `kept_nulls` | later changes of columns that the kept rows may not fit |
| `scope`, `selection`, `copy_back` | the tables of `--only`, and how they get to the source |
| `renames` | the other names of the tables of `--only` |
| `steps`, `nodes` | the next step, and the node to attach to |
| `evidence` | what is known of the result |
| `planning`, `verification` | requests the plan, and compares the server with backup and log |
| `runner` | performs the steps |
"""
