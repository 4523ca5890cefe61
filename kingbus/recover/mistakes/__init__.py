"""Analyzes unwanted transactions (the "mistake", such as a DELETE without WHERE): which rows they changed, and what
later happened to those rows and tables.

`kingbus recover undo` and `kingbus recover run` share this package, which changes no server. `finding` and `selection`
identify the unwanted transactions, `history` fetches transactions and the surrounding DDL from the relay, and `log/`
decodes their row changes, whose values `values/` converts to exact SQL. `schema_changes` lists the tables and columns
that a statement creates or changes, and `programs` says whether a trigger's body may write.

`columns/` matches old row images with the current columns, and `data_migrations` lists the later changes that the
affected rows may have missed, and saves rows for the operator to review.

`table_structures` reads table definitions from a server, `lookups` checks whether a server has a logged row, and
`errors` defines the errors that refuse an inexact undo.
"""
