"""Implements `kingbus doctor --as USER`, a read-only check of whether the database servers are ready for relaying,
semi-sync, failover and undo.

The rules live in the code that enforces them, such as `fitness` for promotions; this package evaluates them in advance.
`runner` visits all registered servers, and `inspection` reads one server. `server_rules` and `site_rules` find the
unmet requirements of a server and of the relay, `shortfalls` derives a verdict for each feature, and `remedies` turns
the findings into `my.cnf` lines and SQL. `notes` gives other commands short warnings about replicas that could not be
promoted. `remedies` also says which lines of `my.cnf` cannot be judged before a server's next start. `site_rules` also
leaves out what a provider's server cannot offer. `candidate_settings` compares a candidate's settings with the
primary's, and copies them.
"""
