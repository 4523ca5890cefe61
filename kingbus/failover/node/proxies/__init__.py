"""What the cluster knows about the applications' proxies.

`questions` answers them, from `primary_reads` and `primary_watch`, which know which server is the primary.
`table` holds those that ask this node, and `census` combines the members' tables for the status and the guards. Proxies
do not log in, so this knowledge may only warn and rank. `routes` decides which address a proxy dials, from the servers'
`locations`.
"""
