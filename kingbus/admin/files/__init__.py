"""Admin operations on stored data.

`binlog_files` lists and reads this node's binlog files, and `purges` removes old ones. `storage` hashes and reads the
Raft log, and asks another member for those hashes.
"""
