"""The last line of every drill."""


def conclude(count: int, unit: str, violations: int) -> int:
    """Print how much was tried, in units such as "seed", and return the exit status."""
    print(f"{_counted(count, unit)}, {_counted(violations, 'violation')}", flush=True)
    return 1 if violations else 0


def _counted(count: int, unit: str) -> str:
    return f"{count} {unit}{'' if count == 1 else 's'}"
