"""Runs the Raft core: ticks it, stores its entries, sends its messages, applies what is committed.

Use `raft_driver.RaftDriver`; `machine` says what it needs from other layers.

    inputs      `inbox` (from peers, and those that wait), `proposals` (and reads)
    the loop    `raft_driver`, with `core` (how the core is set up)
    no loop     `fast_path` (one small entry while nothing changes)
    to disk     `append_task`, with `compaction` (cut, install)
    applied     `apply_task`, with `changes` (of the membership, as entries hold them), `leadership`
    leader      `membership` -> `handover` -> `raft_driver`; all use `peers` (who is up, behind or stuck);
                `fitness` says who should lead, and times the voters' disks for it
    follower    `lag` (whether it has caught up), `copy_gate` (while it copies a peer's files)
    no leader   `elections` (when to stand for one, and what is asked again),
                `force_new_cluster` (after a lost majority)
    start       `bootstrap` (start, join, restart), `dial_back`, `discovery` (what members ask),
                `invitation` (how an empty node hears of its cluster), `inquiry` (what it asks),
                `admission` (whether it may take part), `restart_check` (whether its directory is a copy)
    values      `status`, `errors`, `clocks` (what time the voters have)

Only `discovery` and `clocks` import `raft_driver`. The other modules are given what they need, or declare it as a
Protocol (`handover.RaftLeaderInterface`).
"""
