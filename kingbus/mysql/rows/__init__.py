"""Decodes the values in binlog row events.
* Binary formats: `layout`, `table_maps`, `rows_events`, `json_values` and `times`.
* Displaying values (`binlog events --rows`): `decoded_rows` and `row_values`.
* Converting values to exact SQL literals: the columns' `definitions`, and the `errors`.
"""
