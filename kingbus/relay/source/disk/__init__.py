"""Finds out whether commits hang at the source's own disk, without writing anything there.

| module | contains |
|---|---|
| `rule` | when counters and file sizes prove such a hang |
| `growth` | how much the source has written to its binlog file, but not sent |
| `watch` | the leader's task that collects both, and keeps the verdict |
"""
