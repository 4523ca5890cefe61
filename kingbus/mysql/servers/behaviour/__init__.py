"""Decides whether a candidate would treat applications as the primary does.

`table` lists the global variables that change stored data or who may log in. `reading` reads them, with the time zone,
TLS, the authorities behind a server's certificate and the authentication plugins.
`differences` compares two readings, and words the warning and its remedy.
"""
