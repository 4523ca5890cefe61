"""Copies settings from a node's files, such as the source, users and passwords, into the Raft log.

| module | contains |
|---|---|
| `initial`, `first_admin` | what the first start stores |
| `reconcile` | the loop that runs those steps |
| `given_password`, `password_memory`, `reload` | a password file that has changed at this node |
| `node_files` | what this node's files say now |
| `cut_files` | which changes of a user's `tables` or a source's `tls` may come from a file that is cut off; pure |
| `statements` | when a change of the files counts for the cluster; pure |
| `history` | whether files that return to an earlier value are just older; pure |
| `file_offers`, `file_changes` | a member offers what its files say, and the leader applies what a majority offers |
| `topic`, `user_topic`, `password_topic`, `source_topic` | what the files describe, and how it is applied |
"""
