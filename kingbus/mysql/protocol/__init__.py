"""The MySQL client/server protocol, without I/O.

| module | contains |
|---|---|
| `server` | the server side of one connection |
| `auth`, `programs` | logins, and the programs behind them |
| `messages`, `commands`, `resultset` | the login's messages, commands and results |
| `result_charsets` | the character sets of statements, names and results |
| `answers`, `raw_result` | a server's answers, as a client reads them and as a proxy changes them |
| `packet`, `compression`, `wire` | packets, compressed frames, integers and strings |
| `errors`, `constants` | MySQL's errors, and its other numbers and names |
| `versions` | a server's release and flavor, from the name of its version |
| `providers` | the signs of a managed server, and the advice on its retention |
| `memory` | the limit of memory for all clients |
"""
