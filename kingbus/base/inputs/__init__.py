"""Values as people write them. One parser for each kind serves files, options and requests.

| module | contains |
|---|---|
| `values` | numbers, booleans, choices and lists |
| `units`, `addresses` | durations and sizes; hosts and URLs |
| `table_patterns` | lists of tables and databases, and their wildcards |
| `archive_locations` | where an archive is, and what its kind of store needs |
| `times` | points in time |
| `places` | a file and a position in a binary log |
| `logins` | the ways to log in at a source; AWS regions; long passwords; names that were typed with their password |
| `text_files` | small files as editors save them |
| `portable_json` | the JSON that every parser can read |
| `reasons` | why a library refused a value or could not connect, in our own words |
"""
