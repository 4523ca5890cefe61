"""Finds members whose logs differ, and keeps them apart.

`comparer` asks the members and acts, `summary` is what they exchange, `judgement` decides, and `advice` words the
problem for the status.
"""
