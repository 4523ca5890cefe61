"""The loop over seeds that the drills share, and the lists of names."""

import subprocess
import sys

import pytest

from scripts.runner import subcommands
from tests.support.installations import REPOSITORY

pytestmark = pytest.mark.process

DRILL = """
import argparse, sys
from collections import Counter
from scripts.runner import seeds

def perform(seed):
    return seeds.Result("done", is_violation=6 // (seed - 4) == 6, counts=Counter(rows=2))

given = seeds.parse(argparse.ArgumentParser(), sys.argv[1:], count=3)
sys.exit(seeds.run(given, lambda _: perform))
"""


def run(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *words]
    return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False, timeout=120)


def test_fault_injection_loop_counts_a_crashing_seed_as_a_failure_and_continues() -> None:
    answer = run("-c", DRILL, "--first", "3", "--seeds", "4", "--jobs", "2")

    *_, totals, repeat, last = answer.stdout.splitlines()
    assert totals.endswith("rows: 6")
    assert repeat == "to repeat: --seed 4 --seed 5"
    assert (last, answer.returncode) == ("4 seeds, 2 violations", 1)


def test_fault_injection_script_runs_the_named_scenario_with_the_given_seed() -> None:
    answer = run("scripts/drill", "simulate", "--seed", "17", "--seed", "17")

    assert "digest" in answer.stdout, answer.stderr
    assert (answer.stdout.splitlines()[-1], answer.returncode) == ("1 seed, 0 violations", 0)


def test_every_script_subcommand_module_can_be_imported() -> None:
    """Nothing else imports most of these modules, so a move in the tree would go unnoticed."""
    names = [
        subcommands.import_name(path)
        for command in subcommands.PATTERNS
        for path in subcommands.modules(command).values()
    ]
    answer = run("-c", "\n".join(f"from {name} import main" for name in names))

    assert "tests.drills.estate.command" in names
    assert answer.returncode == 0, answer.stderr
