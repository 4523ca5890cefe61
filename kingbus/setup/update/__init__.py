"""Rewrites a site's folder from the running site: the work of `kingbus setup update`.

| module | contains |
|---|---|
| `wishes` | the machines that the folder will have, from the running ones and the options |
| `recovery` | a folder from the files of a remaining machine |
| `runner` | reads the site, checks the change, and returns the new folder with the nodes' settings and `my.cnf` lines |
"""
