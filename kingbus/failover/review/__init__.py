"""Compares a promoted server with what the applications had, and keeps the status up to date on what is left undone.

`preview` warns before a promotion by hand. `runner` examines the source afterwards, and `settings` decides, without
I/O, which settings have changed. `harm` tells the differences that stop a switchover, or change its exit code.
"""
