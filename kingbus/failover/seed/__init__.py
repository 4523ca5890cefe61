"""Implements `kingbus instance seed`, which replaces a database server's data with a copy from another server (the
donor), and attaches it to the relay.

`runner` orders the steps, and `donors` chooses the donor. `clone` copies with MySQL's clone plugin, and checks before
anything is erased that it will work. `copy_command` copies with the shell command of `--with`.
"""
