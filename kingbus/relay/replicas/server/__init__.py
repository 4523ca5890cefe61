"""Implements the relay's MySQL listener, to which replicas and other clients connect.
| module | contains |
|---|---|
| `binlog_server` | accepting connections |
| `client`, `context` | one client's command loop, and its interface to the listener |
| `client_login`, `client_wire`, `client_dump` | a client's login, socket I/O and binlog stream |
| `session_rights` | ending sessions whose user account has changed |
| `served_properties`, `certificate` | the variables and TLS certificate that clients see |
"""
