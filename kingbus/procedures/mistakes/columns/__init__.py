"""Matches the columns of earlier row images with today's, across a table's migrations.

`matching` decides, with `places` for their order and `former_types` for their types.
`widening` respells values, and `ambiguous_values` says which of them depend on what the log lacks.
"""
