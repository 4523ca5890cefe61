"""Models which nodes belong to the Raft cluster, without doing any I/O.

`member` defines a member's id, name and URLs. `cluster` defines the member list and applies changes to that list.
`errors` defines the errors for refused changes.
"""
