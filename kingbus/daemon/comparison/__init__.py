"""Finds members whose logs differ, and keeps them apart.

`comparer` asks the members for summaries of their logs and acts. `judgement` decides, and words the problem for the
status.
"""
