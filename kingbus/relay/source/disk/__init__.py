"""Finds out whether commits hang at the source's own disk, without writing anything there.

| module | contains |
|---|---|
| `rule` | when counters and file sizes prove such a hang |
| `watch` | the leader's task that collects them, and keeps the verdict |
"""
