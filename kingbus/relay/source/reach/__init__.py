"""Finds out whether the nodes reach the source, which decides who should lead, and whether the source is dead.

`monitor` has the voters try to log in, which `probe` does, and notices a source that only the leader reaches. `silence`
tells a stall from a freeze. `contact` sums that up for the status. `outages` tracks periods without a leader.
"""
