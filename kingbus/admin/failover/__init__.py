"""The leader's part of replacing a source: it records the servers, promotions and guards.

| module | contains |
|---|---|
| `source_switch` | the steps that move the receiver to another source |
| `stored_source` | the stored source configuration and password, which every login here uses |
| `instances`, `instance_watch` | the recorded servers, and the present state of each |
| `approvals` | the addresses at which guards may log in |
| `suspects`, `filtered_replicas` | the marks on servers whose rows may differ from the source's |
| `promotions`, `guards` | the record of a promotion, and the reports of the guards |
| `promotion_record` | whether a promotion may begin or advance, as pure functions |
| `promotion_evidence` | the leader's observations of the latest promotions, for the journal |
| `reach`, `probe` | whether the members can reach the source, for guards and load balancers |
| `outages` | when the cluster was last out of service, for guards |
"""
