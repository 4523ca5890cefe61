"""Runs the chart's hook: `python -m kingbus.cli.chart_hook`. The exit status 1 keeps Helm from changing the release."""

import argparse
import os
import sys
from contextlib import closing

from kingbus.base.errors import KingbusError
from kingbus.cli.chart_hook.kubernetes import Namespace
from kingbus.cli.chart_hook.release import Release
from kingbus.cli.chart_hook.steps import prepare


def parse_release(arguments: list[str]) -> Release:
    parser = argparse.ArgumentParser(prog="python -m kingbus.cli.chart_hook", description=__doc__)
    parser.add_argument("--release", dest="name", required=True)
    parser.add_argument("--replicas", type=int, required=True)
    for option in ("--namespace", "--domain", "--storage-size", "--storage-class", "--node-file"):
        parser.add_argument(option, required=True)
    return Release(**vars(parser.parse_args(arguments)))


def main() -> None:
    release = parse_release(sys.argv[1:])
    try:
        with closing(Namespace.from_pod(release.namespace, os.environ)) as namespace:
            prepare(release, namespace)
    except KingbusError as error:
        sys.exit(f"kingbus: {error.explain()}")


if __name__ == "__main__":
    main()
