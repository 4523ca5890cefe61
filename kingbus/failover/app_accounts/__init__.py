"""Finds and copies the applications' accounts and grants that a replica lacks.

`comparison` describes accounts, and finds the gaps. `survey` reads and compares two running servers, and words the
warning. `copying` builds and runs the SQL that closes the gaps.
"""
