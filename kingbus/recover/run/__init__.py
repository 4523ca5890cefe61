"""Implements `kingbus recover run`, a point-in-time recovery: a server restored from a backup replicates from the relay
up to a chosen transaction.

`runner` executes the steps that `steps` chooses. `planning` requests the recovery plan, determines the tables to
recover, and decides whether what an earlier recovery left behind still describes the server. `target` and
`target_status` access the restored server. `rights`, `checks` and `warnings` check the preconditions.

`verification` compares the result with the backup and the binlog. `samples` compares sample rows, `mistakes` checks the
rows of the unwanted transactions, and `migrations` detects later column changes that those rows may not fit.

`selection` and `copy_back` handle the tables chosen with `--only`, and their way back to the source.
"""
