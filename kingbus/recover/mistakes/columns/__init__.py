"""Matches the columns of old binlog row images with a table's current columns, when ALTER TABLE has changed the table
in between.

`matching` is the entry point. `places` finds the former column order, and `former_types` the former column types.
`widening` rewrites old values for a widened type, and `ambiguous_values` detects values that cannot be decoded because
the binlog lacks their signedness or character set.
"""
