"""Implements `kingbus doctor --as USER`, a read-only check of whether the database servers are ready for relaying,
semi-sync, failover and undo.

The rules live in the code that enforces them, such as `fitness` for promotions; this package evaluates them in advance.
`runner` visits all registered servers, and `inspection` reads one server. `server_rules` finds a server's unmet
requirements, turns them into `my.cnf` lines and SQL, and says which lines cannot be judged before its next start.
`site_rules` finds those of the relay, and leaves out what a provider's server cannot offer. `shortfalls` derives a
verdict for each feature. `candidates` gives other commands short warnings about replicas that could not be promoted,
compares a candidate's settings with the primary's, and copies them.
"""
