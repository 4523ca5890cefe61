"""Finds and copies the applications' accounts and grants that a replica lacks.

`model` describes accounts, `grant_tables` reads them, and `comparison` finds the gaps. `survey` compares two running
servers, and words the warning. `statements` builds the SQL that closes the gaps, and `copying` runs it.
"""
