"""A member takes a donor's files, while either of them crashes or those files are damaged.

Both have lived the same history, up to different steps, with their own ids, votes and segment sizes. After each fault
the recipient must start with all that it promised, and complete the copy.
"""

import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import trio

from kingbus.cluster.storage.at_rest import (
    PLAIN_LOG_ENCODING,
    LogEncodingSettings,
    LogEncryptionKey,
    LogEncryptionKeyring,
)
from kingbus.cluster.storage.copy.donor import FileCopyDonor
from kingbus.cluster.storage.copy.errors import DamagedCopyError, StaleCopyManifestError
from kingbus.cluster.storage.copy.install import free_space_for_copy, install_copied_files
from kingbus.cluster.storage.copy.staging import Staging
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.cluster.storage.repair import repair_stopped_node_log
from kingbus.cluster.storage.snapshot_files import write_log_start_snapshot_file
from kingbus.cluster.storage.state_store import StateStore
from kingbus.cluster.storage.verify import verify_raft_log_records
from kingbus.raft.types import Entry, HardState
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.log.snapshots import RelaySnapshots
from kingbus.relay.state.command import head_bytes
from tests.damage.crashing_files import CrashingFiles
from tests.damage.history import Apply, Cut, History, Step, Write
from tests.damage.member import BLOCK_BYTES, IDENTITY, Machine, Promised, Verdict, live, look, open_log
from tests.damage.places import copy, damages
from tests.damage.run import Matrix
from tests.support.relay_node import run_inline
from tests.support.storage.simulated_disk import PowerLostError

SEALED = LogEncodingSettings(key=LogEncryptionKey(key_id="0123456789abcdef", key=bytes(range(32))))
FORMS = {"plain": PLAIN_LOG_ENCODING, "sealed": SEALED}
CHUNK_BYTES = 7000
RECIPIENTS = ("new", "deposed", "away", "no index")


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """The open files of a donor."""

    path: Path
    log: RaftLogStore
    database: StateStore

    def offer(self) -> closing[FileCopyDonor]:
        return closing(FileCopyDonor(self.path, self.log, self.database))

    def pack(self) -> None:
        packing = SegmentPacker(self.log, head_bytes, block_bytes=BLOCK_BYTES)
        while packing.step(self.database.applied()):
            pass


@contextmanager
def running(machine: Machine) -> Iterator[Running]:
    """Ends like a process that is killed, as far as the log is concerned."""
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory.open_existing(machine.path))
        database = stack.enter_context(closing(StateStore.open(directory.rocksdb_path)))
        log = open_log(machine, directory)
        stack.callback(log.abandon)
        yield Running(path=machine.path, log=log, database=database)


def fetch(machine: Machine, donor: FileCopyDonor, *, before_read: Callable[[], None] = lambda: None) -> int:
    """Copy and install; returns the bytes of segments that were fetched."""
    fetched = 0
    with DataDirectory.open_existing(machine.path) as directory:
        with ExitStack() as stack:
            log = open_log(machine, directory)
            stack.callback(log.abandon)
            staging = stack.enter_context(closing(Staging(machine.path, donor.offer, log)))
            while (wanted := staging.next_range_to_fetch()) is not None:
                before_read()
                data = donor.read_file_range(wanted.name, wanted.offset, min(wanted.length, CHUNK_BYTES))
                staging.write(wanted.name, wanted.offset, data)
                fetched += len(data) if wanted.name.endswith(".segment") else 0
            assert staging.done_bytes == staging.total_bytes
        install_copied_files(directory, donor.offer, files=machine.files)
    return fetched


def after_reads(reads: int, act: Callable[[], None]) -> Callable[[], None]:
    """A `before_read` that acts once."""
    numbers = count()
    return lambda: act() if next(numbers) == reads else None


class Members:
    """Two donors and each kind of recipient, of which a trial takes clones."""

    def __init__(self, directory: Path, history: History, form: str) -> None:
        self.directory, self.history, self.form = directory / f"copy {form}", history, form
        self._machines: dict[str, Machine] = {}
        self.promised: dict[str, Promised] = {}
        steps = history.steps
        cut = max(at for at, step in enumerate(steps) if isinstance(step, Cut))
        writes = [(at, step) for at, step in enumerate(steps) if isinstance(step, Write)]
        lost = [at for at, w in writes if history.terms[w.entries[0].index] != w.entries[0].term]
        # The donors have entries that they have not applied.
        self.applied = history.last - 2
        self._live("donor", _known_up_to(steps, self.applied, 2), 2, 20 << 10)
        self._live("other", _known_up_to(steps, self.applied, 3), 3, 13 << 10)
        self._live("new", [Write(entries=[Entry(1, 1)], hard_state=HardState(1, 1, 0))])
        self._live("deposed", steps[: lost[-1] + 1])
        self._live("away", steps[: cut - 4])
        # It has acknowledged more than the donors have applied, and knows less to be committed.
        self._live("no index", _known_up_to(steps, self.applied - 1, 1))
        shutil.rmtree(self._machines["no index"].path / "state")

    def _live(self, name: str, steps: list[Step], member: int = 0, segment: int = 16 << 10) -> None:
        machine = self._machines[name] = Machine(self.directory / name)
        machine.identity = replace(IDENTITY, member_id=member or IDENTITY.member_id)
        machine.at_rest, machine.segment_bytes = FORMS[self.form], segment
        live(machine, replace(self.history, steps=steps), self.promised.setdefault(name, Promised()))
        if any(isinstance(step, Cut) for step in steps):
            _keep_start(machine)

    def clone(self, name: str) -> Machine:
        """A member as it was before any trial; replaces its previous clone."""
        original, path = self._machines[name], self.directory / f"{name} clone"
        shutil.rmtree(path, ignore_errors=True)
        machine = Machine(copy(original.path, path))
        vars(machine).update(vars(original), path=path)
        return machine

    def judge(self, name: str, machine: Machine, *, is_copied: bool = True) -> Verdict:
        """What a start, `storage verify` and `storage repair` make of the recipient."""
        promised = self.promised[name]
        with running(machine) as node:
            state, applied = node.log.initial_state()[0], node.database.applied()
        if state.term > promised.hard_state.term and state.vote:
            return Verdict(outcome="wrong", reason=f"it has inherited a vote: {state}")
        if is_copied and (applied, state.commit) != (self.applied, self.applied):
            return Verdict(outcome="lost", reason=f"applied {applied} with {state}")
        keys = LogEncryptionKeyring(filter(None, [machine.at_rest.key]))
        *_, report = verify_raft_log_records(machine.path / "log", keys=keys)
        if report.problem or list(repair_stopped_node_log(machine.path / "log", _no_peer, keys=keys)):
            return Verdict(outcome="wrong", reason=f"it needs a repair: {report.problem}")
        return look(machine, self.history, promised)

    def finish(self, name: str, machine: Machine, donor: FileCopyDonor) -> Verdict:
        """The verdict once the copy has been resumed."""
        try:
            fetch(machine, donor)
            return self.judge(name, machine)
        except StorageError as error:
            return Verdict(outcome="refused", reason=str(error))


def _no_peer(*_: object) -> Any:
    raise AssertionError("an intact log needs no entries")


def _known_up_to(steps: list[Step], commit: int, vote: int) -> list[Step]:
    def changed(step: Step) -> Step:
        if isinstance(step, Write):
            state = step.hard_state
            return replace(step, hard_state=HardState(state.term, vote, min(state.commit, commit)))
        return Apply(index=min(step.index, commit)) if isinstance(step, Apply) else step

    return list(map(changed, steps))


def _keep_start(machine: Machine) -> None:
    with (
        DataDirectory.open_existing(machine.path) as directory,
        closing(StateStore.open(directory.rocksdb_path)) as database,
        closing(open_log(machine, directory)) as log,
    ):
        relays = RelayStateMachine.load(database=database, log=log, runner=run_inline)
        keep = partial(write_log_start_snapshot_file, directory)
        trio.run(RelaySnapshots(relays=relays, database=database, runner=run_inline, keep=keep).sync)


def recipient_crashes(matrix: Matrix, members: Members, *, seed: int, every: int = 1) -> None:
    """Stop the recipient at each `every`th change of its files; it resumes with either donor."""
    rng = random.Random(seed)
    with ExitStack() as stack:
        nodes = [stack.enter_context(running(members.clone(each))) for each in ("donor", "other")]
        donors = [stack.enter_context(node.offer()) for node in nodes]
        for name in RECIPIENTS:
            kind = f"copy, {members.form}: recipient crashed ({name})"
            for changes in count(rng.randrange(every), every):
                machine, ended = members.clone(name), False
                files = machine.files = CrashingFiles(machine.path / "trash")
                files.changes_left = changes
                with suppress(PowerLostError):
                    if name == "away":
                        with DataDirectory.open_existing(machine.path) as directory:
                            free_space_for_copy(directory, donors[0].offer, files=files)
                    fetch(machine, donors[0])
                    ended = True
                keep = 0.0 if ended else rng.choice((0.0, 0.0, 0.5, 0.9, 1.0))
                files.lose_power(rng, keep)
                try:
                    verdict = members.judge(name, machine, is_copied=ended)
                except StorageError as error:
                    verdict = Verdict(outcome="refused", reason=str(error))
                if verdict.outcome == "up" and not ended:
                    verdict = members.finish(name, machine, rng.choice(donors))
                files.lose_power(rng, 1.0)
                matrix.note(kind, f"change {changes}, keep {keep}", verdict, may_refuse=False)
                if ended:
                    break


def donor_faults(matrix: Matrix, members: Members, *, seed: int, every: int = 1) -> None:
    """Before each `every`th read the donor packs its log, or crashes and returns or is replaced."""
    rng = random.Random(seed)
    for fault in ("packed", "crashed", "was replaced"):
        kind = f"copy, {members.form}: donor {fault}"
        for reads in count(rng.randrange(every), every):
            name = rng.choice(("new", "away"))
            machine, giver = members.clone(name), members.clone("donor")
            files = giver.files = CrashingFiles(giver.path / "trash")
            with running(giver) as node, node.offer() as donor, suppress(StaleCopyManifestError):
                sizes = [each.size for each in donor.offer.segments]
                sizes += [each.size for each in donor.offer.index_files]
                act = node.pack if fault == "packed" else donor.close
                fetch(machine, donor, before_read=after_reads(reads, act))
            files.lose_power(rng, 0.0)
            giver = members.clone("other") if fault == "was replaced" else giver
            with running(giver) as node, node.offer() as donor:
                verdict = members.finish(name, machine, donor)
            files.lose_power(rng, 1.0)
            matrix.note(kind, f"{name}, read {reads}", verdict, may_refuse=False)
            if reads + every >= sum(-(-size // CHUNK_BYTES) for size in sizes):
                break


def damaged_donor(matrix: Matrix, members: Members, *, seed: int, every: int = 1) -> None:
    """Damage each `every`th place of a running donor. It is named or harmless, and never copied."""
    with running(members.clone("other")) as healthy, healthy.offer() as other:
        with running(members.clone("donor")) as node:
            found = list(damages(node.path, seed=seed, each=1))
        for damage in found[seed % every :: every]:
            machine, named = members.clone("new"), ""
            with running(members.clone("donor")) as node:
                damage.inflict(node.path)
                try:
                    with node.offer() as donor:
                        fetch(machine, donor)
                except StorageError as error:
                    named = error.name if isinstance(error, DamagedCopyError) else str(error)
            verdict = members.finish("new", machine, other) if named else members.judge("new", machine)
            place = "state" if damage.file.startswith("state") else Path(damage.file).name
            if named and place not in named:
                verdict = Verdict(outcome="unclear", reason=named)
            kind = f"copy, {members.form}: donor damaged, {'named' if named else 'harmless'}"
            matrix.note(kind, f"{damage.file} {damage.how}", verdict, may_refuse=False)


TRIALS = (recipient_crashes, donor_faults, damaged_donor)
