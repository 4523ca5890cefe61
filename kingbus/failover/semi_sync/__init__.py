"""Switches semi-sync `on` at the source, after a trial of the acknowledgements, and `off` in an emergency."""
