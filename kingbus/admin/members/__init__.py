"""Admin operations on the membership of the Raft cluster.

`changes` lists, adds and removes nodes and transfers leadership, with the bodies and replies in `models`. `renewal`
replaces a node that lost its data. `join_tokens` lets a new node join with a one-time token, or by itself. `stopping`
gives nodes their turns to stop.
"""
