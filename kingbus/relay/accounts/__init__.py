"""Who may log in, and with which rights; shared by the binlog server and the admin API.

| module | contains |
|---|---|
| `users`, `hosts` | users, their passwords and rights, and the addresses they may come from |
| `roles` | rights as the levels of the admin API |
| `token_verifiers` | how a member checks a token that it does not have |
"""
