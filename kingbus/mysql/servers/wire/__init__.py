"""The client side of the MySQL protocol, on top of PyMySQL.

| module | contains |
|---|---|
| `driver`, `driver_errors` | PyMySQL's connection as kingbus needs it, and its errors |
| `commands` | the commands of replication |
| `tls`, `compressed_socket` | TLS and compression |
| `parsec` | a login that PyMySQL lacks |
| `clear_login` | whether a server may learn the password |
"""
