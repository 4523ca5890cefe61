"""The steps that several procedures take at servers and at the relay.

| module | contains |
|---|---|
| `observations`, `sets` | what is observed of the relay and an old source; GTID arithmetic; pure |
| `statements`, `rights` | the SQL of the steps, and the privileges that they need; pure |
| `old_source`, `plugin`, `events` | fencing, installing semi-sync, moving scheduled events |
| `channels`, `upstreams` | which of a server's channels bring the source's transactions |
| `catching_up` | waiting for a replica's applier |
| `sightings` | telling the relay of a server's restarts and filters |
| `read_only`, `exit_notice` | whose read-only a source has; how the emergency exit warns guards |
| `relay_users` | the names of the users that commands create at the relay; pure |
| `relay`, `next_source`, `record` | requests to the relay, and a promotion's record there |
"""
