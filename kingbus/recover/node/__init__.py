"""Admin operations for point-in-time recovery.

`register` adds them to a node.
`recoveries` has the routes, and creates the temporary users for whom the binary log stops at the recovery's target.
`plan` works out how to roll a backup forward to that target. `filter_plan` predicts the effects of recovering only some
tables.
"""
