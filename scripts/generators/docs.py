"""Generate the reference pages and conf/alerts.yaml; --check only compares them."""

import argparse
import sys
from collections.abc import Sequence

from scripts.reference.pages import stale


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--check", action="store_true", help="fail when a page is not current")
    arguments = parser.parse_args(words)
    pages = stale()
    for path, text in pages.items():
        if arguments.check:
            print(f"gen docs: {path} is not current; run scripts/gen docs", file=sys.stderr)
        else:
            path.write_text(text, encoding="utf-8")
    return int(arguments.check and bool(pages))
