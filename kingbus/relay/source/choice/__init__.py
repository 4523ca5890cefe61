"""Decides which server is the source.

| module | contains |
|---|---|
| `decision`, `codes` | whether a server is pulled from: the order of the rules, and their answer |
| `rules/` | the rules, by subject |
| `inputs`, `differences` | what the rules are given, and the GTIDs that only one side has |
| `flavors/`, `content` | compare GTID sets and transactions |
| `columns`, `recent_tables` | whether two servers log a table with columns that connectors decode alike |
| `place/` | where a relay without GTIDs goes on at a new server |
| `history` | the record of a history that differs, and its remedies |
| `logins` | connections with the relay's account, within its limits; a spare one when a login fails or hangs |
| `inquiry`, `proof` | ask a server until there is a decision; compare transactions |
| `dumps`, `transactions` | read a server's binary log; the transactions of a batch, as arrays |
| `samples`, `probe` | transactions from the relay's log, and from a server's |
| `weighing` | which transactions need a decision at a change of primary, in both modes |
| `own_transactions`, `own_reader` | what a new or former source's own transactions change, and reading them there |
| `anonymous_part`, `anonymous_reader` | what a new source wrote before `gtid_mode=ON`, and listing it there |
| `copies` | whether a copy tool may have filled a new source, and what a left-out copy stands for |
| `unshared` | what a new source or the readers go on without |
| `waived` | recognizes a restored server that has used waived GTIDs again |
| `bookmarks` | known places in a server's log, from which a transaction can be fetched |
| `handover` | carries a failover's comparison over to the new session |
| `candidates` | decides for a server that an operator names |
| `records` | the chosen source and differing histories, in the log |
| `ranking` | how fit a server is to become the source, and which is best |
"""
