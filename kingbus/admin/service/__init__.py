"""Assembles the admin operations for both the HTTP API and the SQL interface.

`operations` creates the handler objects and collects their routes, with the features' `additions`. `forwarding` sends
requests to the Raft leader and executes them there, and `anonymity` marks forwarded requests that had no credentials.
`sql` executes administrative SQL statements.
"""
