"""The page for people at `/`: its files, and the data that it shows.

| module | contains |
|---|---|
| `routes` | the files, and the stream of data |
| `live` | the data, collected once for all viewers |
| `headline`, `replica_rows`, `events`, `reach` | parts of it |

The browser starts at `page.js`, which names its modules.
"""
