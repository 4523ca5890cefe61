"""Polls the source and its candidates during a session.

| module | contains |
|---|---|
| `watch` | changes at the source |
| `monitor`, `group_role` | the other servers, and a group's members |
| `login_check` | whether the source would accept the next login |
| `lapses` | how many commits were confirmed without semi-sync |
"""
