"""The running site, as `update` and `apply` both see it.

| module | contains |
|---|---|
| `nodes`, `state` | the connection to the site's nodes; reads the cluster and the servers |
| `checks` | the reasons to refuse, and which proxies need a new file, and when |
| `members`, `servers` | the rules for nodes and servers that come or go |
| `steps` | the kinds of change, in their order |
| `accounts`, `logged_accounts` | the relay's and the guards' accounts at a server; that of a relay-only site |
"""
