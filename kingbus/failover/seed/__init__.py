"""Implements `kingbus instance seed`, which replaces a database server's data with a copy from another server (the
donor).

`runner` orders the steps, and `donors` chooses the donor. `prerequisites` checks that CLONE will work before anything
is erased. `clone` copies with MySQL's clone plugin, and `copy_command` with the shell command of `--with`.
"""
