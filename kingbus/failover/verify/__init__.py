"""Implements `kingbus instance verify`, which compares the tables and rows of two database servers while applications
keep writing.

`runner` asks the cluster and records the result. `comparison` lists the tables, and `tables` narrows a difference down
from key ranges to rows and columns, and waits for statements that draw from a sequence. `pair` queries both servers
once they have caught up, and `evidence` decides from repeated reads whether a value really differs. `queries` builds
the checksum SQL, and `definitions` reads columns and indexes.

`comparison` also compares all that is not rows, as `catalog`, `accounts` and `table_rules` read it.
"""
