"""Runs the Raft core: ticks it, stores its entries, sends its messages, applies what is committed.

Use `raft_driver.RaftDriver`; `machine` says what it needs from other layers.

    inputs      `inbox` (from peers), `sender_gate` (until their logs are compared), `proposals`, `reads`
    the loop    `raft_driver`, with `core` (how the core is set up) and `sent_snapshots`
    no loop     `fast_path` (one small entry while nothing changes)
    to disk     `append_task`, with `writes` (what becomes one) and `compaction` (cut, install)
    applied     `apply_task`, with `changes` (of the membership, as entries hold them), `leadership`
    leader      `membership` -> `handover` -> `leader_retry` -> `raft_driver`; all use `peers`;
                `fitness` says who should lead, `slow_disk` times the voters for it;
                `progress_watch` (who is stuck)
    follower    `lag` (whether it has caught up), `copy_gate` (while it copies a peer's files),
                `intake` (appends that wait meanwhile)
    no leader   `succession` (when to stand for election), `open_requests` (what is asked again),
                `force_new_cluster` (after a lost majority)
    start       `bootstrap` (start, join, restart), `dial_back`, `discovery` (what members ask),
                `invitation` (how an empty node hears of its cluster), `inquiry` (what it asks),
                `admission` (whether it may take part), `restart_check` (whether its directory is a copy)
    values      `status`, `errors`, `clocks` (what time the voters have)

Only `discovery` and `clocks` import `raft_driver`. The other modules are given what they need, or declare it as a
Protocol (`leader_retry.RaftLeaderInterface`).
"""
