"""Row events counted, and decoded into values.

* Layouts: `layout` (heads and column sizes, for all), `table_maps`, `rows_events`, `json_values`,
  `times`.
* Counted, for searches: `row_counts`; `image_sizes` measures many rows at once.
* For display (`binlog events --rows`): `decoded_rows`, `row_values`.
* As exact SQL (`recover undo`): `exact_rows`, which rests on `definitions`, `agreement`,
  `literals`, `time_literals`, `json_literals`, `column_map`, `comparisons`, `sessions` and
  `errors`.
"""
