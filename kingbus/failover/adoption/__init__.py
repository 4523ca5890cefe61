"""`kingbus instance add`: moves a server that has the source's data under the relay.

The server is usually a healthy replica that applications read from. So everything is checked before its channel is
touched, and a failure leaves it as it was.

| module | contains |
|---|---|
| `survey` | reads the facts about the server, its channels, the source and the relay |
| `checks` | the reasons to refuse; pure |
| `plan` | turns the facts into a list of changes; pure |
| `probe` | proves that the server can reach the relay, verify it and log in |
| `move` | points the channel at the relay, and can point it back |
| `runner` | the order of the steps |

`logged_load` advises on a replica that has logged the load of its dump.
"""
