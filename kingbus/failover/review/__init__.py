"""Compares a promoted server with what the applications had, and keeps the status up to date on what is left undone.

`preview` warns before a promotion by hand, and tells the differences that stop a switchover, or change its exit code.
`runner` examines the source afterwards, and decides which settings have changed.
"""
