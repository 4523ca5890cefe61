"""What it takes to undo transactions; `cli.recover.undo` talks to relay and server.

`mistakes` keeps their events, `changes` finds the net change of each row, `shapes` describes the
server's tables, `hazards` says what forbids an undo, and `stages` has the SQL.
"""
