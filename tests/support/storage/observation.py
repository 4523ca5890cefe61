"""The forms in which a log is stored, and what can be read from it."""

from dataclasses import dataclass, field, replace

from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.at_rest import PLAIN_LOG_ENCODING, LogEncodingSettings, LogEncryptionKey
from kingbus.raft.types import ConfState, HardState

NO_LIMIT = 1 << 62
KEY = LogEncryptionKey.of(ClusterKeyring.from_key_bytes(bytes(range(32))))
FORMS = (
    PLAIN_LOG_ENCODING,
    LogEncodingSettings(level=1),
    LogEncodingSettings(key=KEY),
    LogEncodingSettings(level=1, key=KEY),
)


@dataclass(frozen=True)
class State:
    """What a log says: one value that can be compared."""

    start: int = 0
    start_term: int = 0
    entries: tuple = ()  # (index, term, type, data)
    hard_state: HardState = field(default_factory=HardState)
    conf: tuple = (0, ConfState())

    @property
    def last(self):
        return self.start + len(self.entries)

    def term(self, index):
        return self.entries[index - self.start - 1][1] if index > self.start else self.start_term

    def cut(self, index):
        return replace(self, entries=self.entries[: index - self.start - 1])

    def put(self, entry):
        kept = self.cut(entry.index)
        value = (entry.index, entry.term, entry.type, entry.data)
        return replace(kept, entries=(*kept.entries, value))


def observe(store):
    first, last = store.first_index(), store.last_index()
    entries = store.read(first, last + 1, NO_LIMIT)
    hard_state, conf_state = store.initial_state()
    return State(
        start=first - 1,
        start_term=store.term(first - 1),
        entries=tuple((e.index, e.term, e.type, e.data) for e in entries),
        hard_state=hard_state,
        conf=(store._conf[0], conf_state),
    )
