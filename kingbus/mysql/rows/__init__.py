"""Counts the rows in binlog row events, and decodes their values.
* Binary formats: `layout`, `table_maps`, `rows_events`, `json_values` and `times`.
* Counting rows for searches: `row_counts`.
* Displaying values (`binlog events --rows`): `decoded_rows` and `row_values`.
* Converting values to exact SQL literals (`recover undo`): `exact_rows`, which uses `definitions`,
  `agreement`, `literals`, `json_literals`, `sessions` and `errors`.
"""
