"""MySQL and MariaDB servers that a command logs in to with the operator's account.

| module | contains |
|---|---|
| `client` | the login, and a blocking client |
| `errors` | how a request fails |
| `privileges` | what the login may do and see |
"""
