"""What the log says was done to the rows of a mistake. Knows no connection.

| module | contains |
|---|---|
| `mistakes`, `later_log` | the transactions to undo, and what others have done to their tables |
| `later_ddl`, `detours` | the DDL that followed them, and statements that may reach the tables |
| `timeline`, `added_times` | where they stand among the DDL, and the times that it has filled in |
| `copied_values`, `former_keys` | what it has computed from the rows, and done to foreign keys |
| `later_updates` | the updates that look like a data migration |
| `found`, `transactions` | the transactions of a search, and the base class that reads them |
| `needed_columns` | the doubtful columns that the undo of an UPDATE can do without |
| `event_cutter`, `spools` | their bytes as events, and their row events in a file |
| `decoders`, `logged_tables`, `changes` | the rows of one table, and the net change of each |
| `new_rows` | the rows that others have inserted into it since |
| `parent_keys`, `key_moves`, `key_weights` | rows whose former parent has lost its key |
"""
