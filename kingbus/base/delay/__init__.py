"""Measures a process's own delay, so that it is not held against others.

`starvation` reads a thread's wait for a core, and says when a process is starved. Two clocks leave the delay
out: `own_delay` for a node's event loop, and `awake` for a guard's threads.
"""
