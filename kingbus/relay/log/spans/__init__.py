"""Merges small Raft log entries into groups of about 1 MiB, called spans, so that binlog readers fetch them in one
read.

A relay that keeps up with its source stores about one log entry per transaction, which would be slow to read one by
one. Stored summaries of the spans make reading faster still; without them, the entries are merged while they are read.
See decisions/0060-spans.md.
| module | contains |
|---|---|
| `runs` | which entries can be merged, and the merged metadata |
| `layout` | where the merged entries' MySQL packets lie on disk |
| `reading` | reading spans from the database and the Raft log |
"""
