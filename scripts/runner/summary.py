"""The last line of every drill."""

import re


def conclude(count: int, unit: str, violations: int) -> int:
    """Print how much was tried, in units such as "seed", and return the exit status."""
    print(f"{_counted(count, unit)}, {_counted(violations, 'violation')}", flush=True)
    return 1 if violations else 0


def find_clean_conclusion(output: str) -> str | None:
    """Return the line of `conclude` in a drill's output, if something was tried and nothing was violated."""
    found = re.search(r"^[1-9]\d* [\w ]+, 0 violations$", output, re.MULTILINE)
    return found[0] if found else None


def _counted(count: int, unit: str) -> str:
    return f"{count} {unit}{'' if count == 1 else 's'}"
