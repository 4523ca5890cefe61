"""Implements `kingbus source failover --as`, which makes a replica the new source, using the operator's MySQL login.

`runner` observes the servers and executes the steps. Without I/O, `observations` interprets the observations, `checks`
refuses unsafe promotions, `steps` chooses the next step, and `notes` lists the remaining manual work. `candidate` reads
the replica's facts, or hands them on to the next step, and closes a large binlog file there. `watchdog` bounds the
waits. `column_check` compares the tables' definitions before a switchover. `settings` gives the candidate the primary's
settings, and moves the scheduled events.

`call_off` calls off an unfinished promotion, also one that has failed in this process. `relay_only` implements
`--wait`, which switches only the relay and changes no database server.
"""
