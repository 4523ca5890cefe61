"""`kingbus doctor --as USER`: says whether a site is ready for each use of kingbus. It only reads.

The checks themselves belong to the code that enforces them, such as `fitness` for a promotion and
each procedure's `rights`. This package asks them ahead of time, and collects their advice.

| module | contains |
|---|---|
| `shortfalls` | the steps, what stands in their way, and the verdict on each step |
| `inspection` | reads one server |
| `server_rules`, `site_rules` | find the shortfalls of one server, and those of the relay |
| `remedies` | turns a server's shortfalls into lines of `my.cnf` and SQL statements |
| `runner` | inspects all recorded servers of a channel |
| `notes` | the short form, with which other commands warn of an impossible promotion |
"""
