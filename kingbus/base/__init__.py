"""What every other package uses.

| module | contains |
|---|---|
| `errors`, `problems` | the errors that users see; the codes of problems, with their remedies |
| `feature_problems` | the modules in which features define more problems |
| `log`, `metrics`, `progress` | what a process tells about itself |
| `texts`, `gtid_texts` | texts for people |
| `inputs/` | the parsers of what users type |
| `pb/`, `api_types` | the generated types of the log, the peers' messages and the admin API |
| `membership/` | the members of a cluster; pure |
| `net/` | listening sockets, limits of connections, and the resolver of host names |
| `security/` | secrets, the certificate authority, certificate files and revocations |
| `tasks`, `threads`, `background`, `backoff`, `delay/` | tasks, threads, waiting and clocks |
| `files`, `syscalls` | files |
| `crc`, `zstd` | checksums and compression |
"""
