"""Matches the columns of old binlog row images with a table's current columns, when ALTER TABLE has changed the table
in between.

`matching` is the entry point, and finds the former column order. `former_types` finds the former column types, and
rewrites old values for a widened type.
"""
