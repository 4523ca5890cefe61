"""Copies settings from a node's files, such as the source, users and passwords, into the Raft log.

| module | contains |
|---|---|
| `initial` | what the first start stores |
| `given_password`, `reload` | a password file that has changed at this node |
| `node_files` | what this node's files say now |
| `cut_files` | which changes of a user's `tables` or a source's `tls` may come from a file that is cut off; pure |
| `statements` | when a change of the files counts for the cluster, and whether files are just older; pure |
| `file_offers` | a member offers what its files say, and the leader applies what a majority offers |
| `user_topic`, `source_topic` | what the files describe, and how it is applied |
"""
