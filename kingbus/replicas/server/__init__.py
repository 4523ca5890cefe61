"""The binlog server: its listener, and each client's login and commands.

| module | contains |
|---|---|
| `binlog_server` | the listener |
| `client`, `context` | one client's commands, and what it uses of the server |
| `client_login`, `client_wire`, `client_dump` | its login, its bytes, and its dump |
| `dump_command` | turns a client's command into the request for a dump |
| `session_rights` | ends the sessions of a user who has changed |
| `filter_record` | notes in the log that a server reads with a table filter |
| `served_properties`, `certificate` | what this node reports of itself, and its TLS certificate |
"""
