"""`kingbus recover undo`: takes transactions back on the running source.

`history` asks the relay and `session` the server. `table_work` performs the statements of
`kingbus.undo` for one table, `runner` joins all in one transaction, and `reports` has the result.
"""
