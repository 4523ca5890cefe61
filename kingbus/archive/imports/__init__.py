"""Makes an archive from binlog files, for `kingbus archive import`.

| module | contains |
|---|---|
| `files` | finds and opens the files |
| `sequence` | reads what each contains, and checks that they follow each other |
| `writer` | copies them into the store |
"""
