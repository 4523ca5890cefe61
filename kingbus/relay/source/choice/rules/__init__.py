"""The rules that `decision` tries in order, by subject. This package does no I/O."""
