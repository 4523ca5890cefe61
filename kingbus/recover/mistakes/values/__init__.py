"""Converts the values of row events to exact SQL literals.

`exact_rows` does it, and uses `agreement`, `literals`, `json_literals` and `sessions`.
"""
