"""Operations on channels: their sources and their listeners.

| module | contains |
|---|---|
| `channel` | what the admin API needs of a running channel |
| `changes` | listing, adding and removing channels |
| `source` | the leader's operations on a source |
| `source_change`, `source_gaps` | changing the source, and accepting a gap in its history |
| `leader_status`, `source_status`, `source_report` | what other members ask the leader about it |
| `servers`, `listener` | the routes for this node's listeners, and the control of one |
"""
