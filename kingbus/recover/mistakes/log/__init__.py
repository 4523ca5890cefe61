"""Decodes from the binlog how the transactions to undo (the "mistake") changed rows, and what later transactions did to
those rows. This package opens no connections.

`mistakes` and `later_log` collect the row events of the transactions to undo and of later transactions. The latter also
detects writes through views, triggers and functions. `found` handles binlog search results, `transactions` splits their
bytes into events, and `spools` keeps row events in a temporary file.

`decoders`, `logged_tables` and `changes` compute each row's net change, and track rows inserted later.

`timeline` reads and orders the DDL, and `former_keys` works out its effects on foreign keys. `parent_keys` detects rows
whose parent row has lost the referenced key.
"""
