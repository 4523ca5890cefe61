"""Reads from a machine's files how its database server is started and stopped, for `setup install` and the guard.

All paths are below a `root`. Files are used instead of processes, because the guard's sandbox hides other users'
processes. What cannot be read is unknown, and causes no warning.

| module | contains |
|---|---|
| `units` | systemd's services: their commands, and their order |
| `option_files` | the options with which a server would start |
| `survey` | what is wrong with the start and stop of the site's servers on this machine |
"""
