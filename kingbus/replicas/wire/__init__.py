"""The bytes of a client's connection.

| module | contains |
|---|---|
| `streams` | sending and receiving |
| `secure_stream`, `compressed_stream` | TLS and compression |
"""
