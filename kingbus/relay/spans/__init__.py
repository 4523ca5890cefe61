"""Spans: runs of small entries that readers take as one batch, and the notes about them.

A relay that keeps up with its source stores about one entry for each transaction. A span joins
about a MiB of such entries, so that a reader pays once for all of them. Notes only make that
faster: without them the same entries are joined while they are read. See decisions/0060-spans.md.

| module | contains |
|---|---|
| `runs` | which rows can be joined, and the joined row |
| `layout` | where the packets of joined entries lie, and the batch made of them |
| `reading` | rows and batches of spans, from the database and the log |
"""
