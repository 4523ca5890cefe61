"""Row events decoded into values. Only the command line uses this.

* Layouts: `table_maps`, `rows_events`, `json_values`, `times`.
* For display (`binlog events --rows`): `decoded_rows`, `row_values`.
* As exact SQL (`recover undo`): `exact_rows`, which rests on `definitions`, `agreement`,
  `literals`, `time_literals`, `json_literals`, `comparisons`, `sessions` and `errors`.
"""
