"""Compute how many replicas a relay can serve, from a benchmark report.

    scripts/bench scaling                               the tables for docs/reference/capacity.json
    scripts/bench scaling --report after.json           the tables for a report of scripts/bench
    scripts/bench scaling --report after.json --write   and put its figures into the page

The report needs the parts `mixed` and `replicas`:
scripts/bench --only mixed --only replicas --json after.json
"""

import argparse
import json
import sys
from collections.abc import Sequence
from pathlib import Path

from scripts.benchmark.scaling import Calibration, CalibrationError, calibration_of
from scripts.benchmark.scaling_tables import TABLES, filled
from scripts.runner import environment

REFERENCE = environment.ROOT / "docs" / "reference"
FIGURES = REFERENCE / "capacity.json"
PAGE = REFERENCE / "capacity.md"


def calibration(report: Path | None) -> Calibration:
    if report is None:
        return Calibration(**json.loads(FIGURES.read_text(encoding="utf-8")))
    return calibration_of(json.loads(report.read_text(encoding="utf-8")))


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument(
        "--report", type=Path, help="of scripts/bench (default: the page's figures)"
    )
    parser.add_argument("--write", action="store_true", help="put figures and tables in the page")
    given = parser.parse_args(words)
    try:
        costs = calibration(given.report)
    except (OSError, ValueError, CalibrationError) as error:
        print(f"scaling: {error}", file=sys.stderr)
        return 1
    if given.write:
        FIGURES.write_text(json.dumps(costs.to_json(), indent=2) + "\n", encoding="utf-8")
        PAGE.write_text(filled(PAGE.read_text(encoding="utf-8"), costs), encoding="utf-8")
        return 0
    for name, table in TABLES.items():
        print(f"{name}:\n\n{table(costs)}")
    return 0
