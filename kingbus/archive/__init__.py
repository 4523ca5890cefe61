"""The binlog archive: a copy of the binlog files in S3 or a directory, from which replicas are
served after the nodes have purged their own copies.

The Raft leader uploads the files (`archiver`, `piece_writer`) and deletes expired ones (`cleanup`).
Every node indexes them (`catalogue`) and serves them (`dumper`). `store` defines the storage
interface, which `directory` and `s3` implement and `encrypting_store` wraps. `verify` checks an
archive, `imports/` builds one from existing binlog files, and `restore_plan` and `restored_log`
rebuild a lost cluster from one. This package must not depend on HTTP routes, configuration files or
Raft.
"""
