"""Replaces a site's secrets: the work that `setup update --new-secrets` begins and `setup apply` finishes.

| module | contains |
|---|---|
| `checks` | the reasons to refuse; which users at the relay are a replica's own |
| `cluster` | the cluster key, and the accounts at the nodes |
| `passwords` | an account's password and sessions at one server |
| `runner` | the order of the steps, and those that differ at a relay-only site |
"""
