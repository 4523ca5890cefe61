"""Makes an archive from binlog files, for `kingbus archive import`.

| module | contains |
|---|---|
| `files`, `scan` | finds and opens the files, and reads what each contains |
| `sequence` | checks that they follow each other |
| `writer` | copies them into the store |
"""
