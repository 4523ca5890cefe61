"""Runs the Raft core: ticks it, stores its entries, sends its messages, applies what is committed.

Use `node.Node`; `machine` says what it needs from other layers.

    inputs      `inbox` (from peers), `proposals`, `reads`
    the loop    `node`, with `core` (how the core is set up) and `sent_snapshots`
    to disk     `append_task`, with `writes` (what becomes one) and `compaction` (cut, install)
    applied     `apply_task`, with `changes` (of the membership, as entries hold them), `leadership`
    leader      `membership` -> `handover` -> `driver` -> `node`; all three consult `peers`;
                `slow_disk` says when the leader should give way
    no leader   `succession` (when to stand for election), `open_requests` (what is asked again),
                `recover` (after a lost majority)
    start       `bootstrap` (start, join, restart), `joining`, `discovery` (what members ask)
    values      `status`, `errors`

Only `discovery` imports `node`. The other modules are given what they need, or declare it as a
Protocol (`driver.Driver`).
"""
