"""Implements `kingbus instance verify`, which compares the tables and rows of two database servers while applications
keep writing.

`runner` asks the cluster and records the result. `comparison` lists the tables, and compares all that is not rows, as
`catalog` and `table_rules` read it.

`tables` narrows a difference down from key ranges to rows and columns, decides from repeated reads whether a value
really differs, and waits for statements that draw from a sequence. `pair` queries both servers once they have caught
up. `queries` builds the checksum SQL, and `definitions` reads columns and indexes.
"""
