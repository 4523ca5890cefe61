"""Matches the columns of old row images with the current columns, across schema changes.

`matching` makes the decision, using `places` for the column order and `former_types` for the types.
`widening` rewrites literals for a wider type, and `ambiguous_values` finds the values whose meaning
depends on details that the log lacks.
"""
