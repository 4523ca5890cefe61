"""A replicated log that does not know what it holds.

`node` drives the Raft core with real clocks, disks and peers. `storage` keeps the log and its index on disk.
"""
