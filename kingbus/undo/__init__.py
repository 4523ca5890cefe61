"""What it takes to undo transactions; `cli.recover.undo` talks to relay and server.

`mistakes` keeps their events, `logged_tables` decodes those of one table, and `changes` finds the
net change of each row. `shapes` describes the server's tables, `hazards` says what forbids an undo,
`errors` has the refusal, and `stages` the SQL.
"""
