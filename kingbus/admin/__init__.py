"""The control plane: operations on the node and the cluster, and their HTTP form.

| folder | contains |
|---|---|
| `http` | the server, access control, and the page |
| `service` | collects the operations, forwards them to the leader, and offers them to SQL |
| `members`, `keys`, `users`, `channels`, `files`, `recovery` | the operations, by subject |
| `failover` | the recorded database servers, promotions and guards |
| `status`, `journal` | the state of the cluster, and its history |
| `common` | what the subjects share: the record of an operation, proposals, views, the audit log |
| `api` | the contract (bodies, replies, errors) and its client |
"""
