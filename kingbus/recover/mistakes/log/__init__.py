"""Decodes from the binlog how the transactions to undo (the "mistake") changed rows, and what later transactions did to
those rows. This package opens no connections.

`mistakes` and `later_log` collect the row events of the transactions to undo and of later transactions. `found` and
`transactions` handle binlog search results, `event_cutter` splits bytes into events, and `spools` keeps row events in a
temporary file.

`decoders`, `logged_tables` and `changes` compute each row's net change, and `new_rows` tracks rows inserted later.
`later_updates` counts later writes, and `detours` detects writes through views, triggers and functions.

`later_ddl` and `timeline` read and order the DDL. `added_times`, `copied_values`, `former_keys` and `needed_columns`
work out its effects on columns and foreign keys. `parent_keys`, `key_moves` and `key_weights` detect rows whose parent
row has lost the referenced key.
"""
