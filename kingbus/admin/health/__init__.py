"""Judges the cluster from the replies of the admin API. Pure.

| module | contains |
|---|---|
| `table` | the remedy of a problem's row that a site can follow |
| `report` | the replies that are judged |
| `subjects` | what a finding is about |
| `checks` | the list of problems, from a report |
| `verdict`, `quorum` | OK, DEGRADED or DOWN, from that list |
| `stoppable`, `stop_turns` | the members that the cluster can spare now; whose turn it is to stop |
| `shrinking` | the order in which `member keep` removes members, or its refusal |
| `member_warnings` | problems that a node raises about the members |
| `source_effects` | what it means for the source if the receiver stops or connects again |
| `replica_states` | the one word for the state of a replica |
| `site` | the primary, its commits, its successor, the guards and the instances of a channel |
| `next_step` | the step that comes first, and the advice that is held back |
| `first_screen` | the verdict, the problems and the sites as `kingbus status` prints them; a healthy relay in brief |
| `summary`, `status_rows` | names, durations and the tables of `kingbus status` |
"""
