"""Run the simulator of whole clusters.

    scripts/drill simulate --seed 17                         one run, with the trace's digest
    scripts/drill simulate --seed 17 --shrink                reduce the failure
    scripts/drill simulate --seeds 20000 --first 100000      many runs, one line for each failure
    scripts/drill simulate --layer nodes --seed 17
        the same with real nodes on a mock clock
    scripts/drill simulate --layer nodes --seed 17 --trace   with every line of the trace

A seed always gives the same run. --off leaves out a fault, or sets an option back to its default. The length of a run
is in events for the layer `cores`, and in simulated seconds for `nodes`. Exits 1 if a run failed.

A seed decides a whole run: the size of the cluster, limits and modes, the rate of each fault (many are zero), and every
event. Time is simulated: two cores run about six seeds a second.

The nodes are the product's Raft core, relay state, membership and receiver decisions, over models of the log and the
database, in which a crash keeps a random prefix of what was not synced. The network loses, repeats, delays, reorders,
blocks and cuts connections, also in one direction. Nodes crash, pause, tick fast or slowly, and lose their disks; in
most runs, followers notice that their leader has crashed and stand at once. Operators change the membership, move the
leader and purge. The source writes, restarts and rotates its files. Replicas dump and move to other nodes.

After each event, the invariants of Raft and the guarantees of the relay are checked (`tests/simulation/checks.py` lists
them). At the end, with the faults off, there must be a leader, everything must be applied everywhere, every call must
have ended, and every replica must have exactly the source's transactions.

A failure prints the seed, the options, the last events, and the command that repeats it. Seeds that once failed are in
`tests/simulation/seeds.txt` and always run, with 50 fixed seeds (`-m thorough`: 250 more, and 50 new ones).

Real nodes:

In this layer (`tests/simulation/nodes`) the members are the product's own code, put together as `kingbus.daemon` does
it: bootstrap and join, node, log, database, relay, snapshots, transport and receiver, with dumps as readers. Everything
runs in one thread on trio's mock clock. Only the ends are replaced:

* connections between members are streams in memory that are slow, stall, break or go silent
  (`Transport(dial=...)`);
* the source is the first layer's, behind `Receiver(connect=...)`;
* blocking calls go through a `runner` that runs them on the loop and lets a random virtual time
  pass before and after them, because a mock clock jumps while a thread works.

The seed also decides how each member's disk behaves, and whether its log is compressed or encrypted, which changes at
each start. The disk is either real files and RocksDB, where a kill loses nothing that was written, or a log and a
database in memory that lose power between or during writes and keep a random part of what was not synced. What a log
then has is compared with everything it had reported as durable. Members are killed at any `await`.

Members get new addresses while another one is away (`moves.py`), and clones of them start (`clones.py`). No clone may
be heard, each must stop, and no original may.

The checks are those of the first layer, after each step of the core and for each message, write and applied batch. No
member may give up a leader whose process still runs; `--seeds` counts how often one was given up, and `--off` leaves
out faults. Readers parse the packets and compare them with the source's bytes. At the end, without faults, there must
be a leader within ten election timeouts, everything of the source on every member and with every reader, and an answer
to every call.

The same seed gives the same trace, line by line. For this, trio's own random numbers are seeded and the order of
runnable tasks is fixed (`tests/simulation/nodes/run.py` explains how, and why only there). Two cores run about one seed
a second; 12 fixed seeds (`-m thorough`: 36 more, and 6 new ones) and those of `tests/simulation/nodes/seeds.txt` run
with the other tests.

With `--layer copies`, a member that lacks a few entries copies a peer's files, by the product's donor, recipient and
installation. Members also pack segments and lose their index, and both ends of a copy are killed. An installation must
keep the member's term, vote and entries, and add only committed ones. These members have real files, so none loses
power: see `scripts/drill damage`.
"""

import argparse
import gc
import os
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial

from scripts.runner import seeds
from tests.simulation.layer import Layer, SimulationError
from tests.simulation.nodes.run import COPIES, NODES
from tests.simulation.run import CORES
from tests.simulation.seeds import attempt
from tests.simulation.shrink import shrink

LAYERS = {layer.name: layer for layer in (CORES, NODES, COPIES)}


def replay(layer: Layer, length: float, off: tuple[str, ...], given: argparse.Namespace, seed: int) -> seeds.Result:
    """Run a seed that was named, and report all of it."""
    options = f"options: {layer.draw(seed).without(off)}"
    more = {"echo": partial(print, flush=True)} if given.trace else {}
    try:
        outcome = layer.simulate(seed, length, off, **more)
    except SimulationError as error:
        report = error.report(0 if given.trace else given.events)
        return seeds.Result(f"{options}\n{report}", is_violation=True)
    text = (
        f"digest {outcome.digest}, {outcome.events} events in {outcome.seconds:.1f} simulated "
        f"seconds, {outcome.committed} entries committed, {outcome.transactions} transactions, "
        f"{outcome.received} events received"
    )
    return seeds.Result(f"{options}\n{text}", is_violation=False)


def reduce(layer: Layer, length: float, off: tuple[str, ...], given: argparse.Namespace, seed: int) -> seeds.Result:
    """Make the failure of a seed as small as possible."""
    error = shrink(layer, seed, length, off, report=lambda line: print(line, file=sys.stderr))
    if error is None:
        return seeds.Result("does not fail", is_violation=False)
    line = f"for seeds.txt: {seed} {error.length} {','.join(error.off) or '-'}  # {error.reason}"
    return seeds.Result(f"{error.report(given.events)}\n{line}", is_violation=True)


def sample(layer: Layer, length: float, off: tuple[str, ...], _: argparse.Namespace, seed: int) -> seeds.Result:
    """Run one of many seeds, and report only a failure."""
    found = attempt(layer, seed, length, off)
    if isinstance(found, str):
        return seeds.Result(found.splitlines()[0], is_violation=True)
    counts = Counter(found.counts)
    shown = {"leaders": counts["leads"], "leaders given up as ended": counts["gives up"]}
    shown |= {what: count for what, count in counts.items() if what.startswith("copies")}
    return seeds.Result("", is_violation=False, counts=Counter(shown))


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--layer", choices=LAYERS, default="cores", help="what runs (%(default)s)")
    for each in (CORES, NODES):
        parser.add_argument(f"--{each.flag}", type=type(each.length), help=f"{each.name}: {each.unit} with faults")
    parser.add_argument("--off", default="", help="what is left out: names with commas between")
    parser.add_argument("--shrink", action="store_true", help="make the failure of --seed small")
    parser.add_argument("--trace", action="store_true", help="nodes: print every line of --seed")
    parser.add_argument("--events", type=int, default=60, help="how many of the last events are shown")
    given = seeds.parse(parser, words, count=50, first=0, jobs=len(os.sched_getaffinity(0)))
    if (given.shrink or given.trace) and not given.seed:
        parser.error("--shrink and --trace need --seed")
    layer = LAYERS[given.layer]
    lengths = {each.flag: getattr(given, each.flag) for each in LAYERS.values()}
    wanted = lengths.pop(layer.flag)
    if set(lengths.values()) != {None} or (given.trace and layer is CORES):
        parser.error(f"--layer {given.layer} is measured in {layer.unit}, and --trace is of nodes")
    length = layer.length if wanted is None else wanted
    off = tuple(filter(None, given.off.split(",")))
    try:
        layer.draw(given.chosen[0]).without(off)
    except ValueError as error:
        parser.error(str(error))
    gc.set_threshold(50_000)
    perform = reduce if given.shrink else replay if given.seed else sample
    return seeds.run(given, lambda _: partial(perform, layer, length, off, given))
