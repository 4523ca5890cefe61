"""No zstd context is used by two threads at once, which would end the process."""

import ast
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import zstandard

import kingbus
from kingbus.base import zstd
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.state.packed_sets import PACKED_FROM_BYTES, CompressedGtidSets

THREADS = 4
CONTEXTS = {"ZstdCompressor", "ZstdDecompressor"}


def compressible(seed: int) -> bytes:
    return bytes(random.Random(seed).choices(range(16), k=4 * PACKED_FROM_BYTES))


def test_zstd_compress_and_decompress_are_thread_safe() -> None:
    def round_trips(seed: int) -> bool:
        data = compressible(seed)
        return all(zstd.decompress(zstd.compress_to_zstd_frame(data, 1)) == data for _ in range(50))

    with ThreadPoolExecutor(THREADS) as threads:
        assert all(threads.map(round_trips, range(THREADS)))


def test_corrupt_zstd_frame_does_not_break_the_next_decompression() -> None:
    data = compressible(0)
    frame = zstd.compress_to_zstd_frame(data, 1)
    with pytest.raises(zstandard.ZstdError):
        zstd.decompress(frame[:-9])
    assert zstd.decompress(frame) == data


def test_compressed_gtid_sets_can_be_decoded_by_several_threads_concurrently() -> None:
    """A recovery is planned in a thread, while the event loop finds where a replica starts."""
    sets = CompressedGtidSets()
    contents = [compressible(ordinal) for ordinal in range(THREADS)]
    rows = [sets.compress_row_gtid_sets(FileRow(ordinal=at, previous_gtids=each)) for at, each in enumerate(contents)]
    assert not any(row.previous_gtids for row in rows)

    def reads(row: FileRow) -> bool:
        return all(sets.previous_gtids(row) == contents[row.ordinal] for _ in range(200))

    with ThreadPoolExecutor(THREADS) as threads:
        assert all(threads.map(reads, rows))


def kept_contexts(source: str) -> list[int]:
    """Return the lines that store a new context anywhere but in a local variable."""
    tree = ast.parse(source)
    functions = (each for each in ast.walk(tree) if isinstance(each, ast.FunctionDef))
    in_functions = {node for function in functions for node in ast.walk(function)}
    lines = []
    for node in ast.walk(tree):
        if not isinstance(node, ast.Assign | ast.AnnAssign):
            continue
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        is_local = node in in_functions and all(isinstance(each, ast.Name) for each in targets)
        called = (ast.unparse(each.func) for each in ast.walk(node) if isinstance(each, ast.Call))
        if not is_local and any(each.rpartition(".")[2] in CONTEXTS for each in called):
            lines.append(node.lineno)
    return lines


def test_zstd_contexts_are_never_stored_where_threads_could_share_them() -> None:
    """Whatever keeps a context may be given to a second thread one day."""
    assert kept_contexts("def f(self):\n self.pack = ZstdCompressor().compress") == [2]
    assert kept_contexts("_CONTEXT = zstandard.ZstdDecompressor()") == [1]
    sources = {path: path.read_text() for path in Path(kingbus.__file__).parent.rglob("*.py")}
    kept = [f"{path}:{line}" for path, source in sources.items() if "Zstd" in source for line in kept_contexts(source)]
    assert not kept, "use kingbus.base.zstd"
