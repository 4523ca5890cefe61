"""Polls the source and its candidates during a session.

| module | contains |
|---|---|
| `monitor` | when each address is polled; the source's health and problems |
| `address` | the latest reports from one address, and when to log in there, and whether it would accept that |
| `retention` | how long the source really keeps its binlog files |
| `group_role` | which member of a group to pull from |
| `restarts` | whether the source has restarted, or been replaced, since it was verified |
| `offset_probe` | whether a reader's offset is also one of the source's |
| `commits` | whether commits wait, how long they hung, and how many were confirmed without semi-sync |
| `safety` | whether the confirmed commits are in the relay |
"""
