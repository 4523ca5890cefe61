"""Implements the byte streams of MySQL client connections.
| module | contains |
|---|---|
| `streams` | sending packets to a socket, from memory or from a file |
| `secure_stream`, `compressed_stream` | TLS, and MySQL's compressed protocol |
"""
