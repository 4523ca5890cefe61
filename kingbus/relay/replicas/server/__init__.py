"""Implements the relay's MySQL listener, to which replicas and other clients connect.
| module | contains |
|---|---|
| `binlog_server` | accepting connections |
| `client`, `context` | one client's command loop, and its interface to the listener |
| `client_login`, `client_wire`, `client_dump` | a client's login, socket I/O and binlog stream |
| `dump_command` | converting COM_BINLOG_DUMP into a request |
| `session_rights` | ending sessions whose user account has changed |
| `filter_record` | recording that a replica reads with a table filter |
| `served_properties`, `certificate` | the variables and TLS certificate that clients see |
"""
