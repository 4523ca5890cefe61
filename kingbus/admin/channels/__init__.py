"""Operations on channels: their sources and their listeners.

| module | contains |
|---|---|
| `channel` | what the admin API needs of a running channel |
| `changes` | listing, adding and removing channels |
| `source` | the leader's operations on a source |
| `source_change`, `failover`, `source_gaps` | the larger ones among them |
| `stored_source` | its stored configuration and password |
| `instances`, `instance_watch` | the lists of servers, and what the leader knows of each now |
| `promotions`, `guards`, `reach` | the record of a promotion, and what guards and balancers ask |
| `promotion_record` | whether a promotion may begin or advance, as pure functions |
| `promotion_evidence` | what the leader has seen of the latest promotions, for the journal |
| `suspects` | marking a server whose rows may differ, and clearing that mark |
| `outages` | when the cluster was last out of service, for guards |
| `leader_status`, `source_status`, `source_report` | what other members ask the leader about it |
| `servers`, `listener` | the routes for this node's listeners, and the control of one |
"""
