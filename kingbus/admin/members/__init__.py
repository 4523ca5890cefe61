"""Admin operations on the membership of the Raft cluster.

`changes` lists, adds, removes and replaces nodes and transfers leadership, with the bodies and replies in `models`.
`join_tokens` lets a new node join with a one-time token, or by itself. `stopping` gives nodes their turns to stop.
"""
