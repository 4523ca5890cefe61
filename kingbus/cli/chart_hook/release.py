"""A release of the chart: its names, and the changes that must be refused. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, auto
from string import ascii_letters
from typing import Any, Final, Self

from kingbus.base.errors import ConfigError, KingbusError
from kingbus.daemon.config import parse_text
from kingbus.daemon.configured.initial import find_source_config_problems

CLUSTER_KEY: Final = "cluster-key"
ADMIN_TOKEN: Final = "admin-token"
KEYS_FOLDER: Final = "/run/secrets/keys"
"""Where the pods have the Secret with those two keys."""

_ADMIN_PORT: Final = 9595
_UNITS: Final = {
    **{unit: Decimal(1000) ** power for power, unit in enumerate(("m", "", "k", "M", "G", "T", "P", "E"), -1)},
    **{unit: Decimal(1024) ** power for power, unit in enumerate(("Ki", "Mi", "Gi", "Ti", "Pi", "Ei"), 1)},
}
"""The suffixes of Kubernetes, which stores 1024Mi as 1Gi."""


class ChangeRefusedError(KingbusError):
    """The release must stay as it is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """What the release is to become."""

    name: str
    namespace: str
    domain: str
    replicas: int
    storage_size: str
    storage_class: str
    node_file: str
    """The text of the first pod's configuration."""

    @property
    def keys_secret(self) -> str:
        return f"{self.name}-keys"

    @property
    def ca_config_map(self) -> str:
        return f"{self.name}-ca"

    @property
    def kubectl(self) -> str:
        return f"kubectl -n {self.namespace}"

    def pods(self, count: int) -> list[str]:
        return [f"{self.name}-{number}" for number in range(count)]

    def admin_url(self, pod: str) -> str:
        return f"https://{pod}.{self.domain}:{_ADMIN_PORT}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StatefulSet:
    """What the release is now."""

    replicas: int
    ready_replicas: int
    storage_size: str
    storage_class: str

    @classmethod
    def parse(cls, found: Mapping[str, Any]) -> Self:
        claims = found["spec"].get("volumeClaimTemplates", ())
        claim = next((each["spec"] for each in claims if each["metadata"]["name"] == "data"), None)
        if claim is None:
            name = found["metadata"]["name"]
            raise ChangeRefusedError(f"the StatefulSet {name} is not a relay's", hint="give the release another name")
        return cls(
            replicas=found["spec"]["replicas"],
            ready_replicas=found.get("status", {}).get("readyReplicas", 0),
            storage_size=claim["resources"]["requests"]["storage"],
            storage_class=claim.get("storageClassName", ""),
        )


class PodState(Enum):
    SILENT = auto()
    UNUSED = auto()
    """It does not answer, and has no volume."""
    WAITING = auto()
    """Its node has an empty data directory."""
    MEMBER = auto()


def check_node_file(release: Release) -> None:
    """Refuse values that the schema lets pass, but with which no pod would start again."""
    try:
        parse_text(release.node_file, check=find_source_config_problems)
    except ConfigError as error:
        raise ChangeRefusedError(
            f"no node would start with these values: {error}", hint="correct them, and repeat the change"
        ) from None


def check_storage(release: Release, present: StatefulSet) -> None:
    """Refuse other volumes. Kubernetes would too, but only after the nodes' files had got another reserve."""
    orphan = f"{release.kubectl} delete statefulset {release.name} --cascade=orphan"
    if release.storage_class != present.storage_class:
        raise ChangeRefusedError(
            f"storage.className cannot change from {present.storage_class!r} to {release.storage_class!r} in place",
            hint=f"to use it for new volumes only, run `{orphan}`, which keeps the pods, and repeat the upgrade",
        )
    wanted, size = _parse_quantity(release.storage_size), _parse_quantity(present.storage_size)
    if wanted == size:
        return
    steps = [orphan]
    if wanted > size:
        claims = " ".join(f"data-{pod}" for pod in release.pods(present.replicas or release.replicas))
        patch = f"spec: {{resources: {{requests: {{storage: {release.storage_size}}}}}}}"
        steps.insert(0, f"{release.kubectl} patch pvc {claims} -p '{patch}'")
    commands = " and then ".join(f"`{each}`" for each in steps)
    raise ChangeRefusedError(
        f"storage.size cannot change from {present.storage_size} to {release.storage_size} in place",
        hint=f"run {commands}, which keeps the pods, and repeat the upgrade",
    )


def _parse_quantity(text: str) -> Decimal:
    number = text.rstrip(ascii_letters)
    return Decimal(number) * _UNITS[text.removeprefix(number)]


def check_keys_may_be_made(release: Release, present: StatefulSet | None) -> None:
    """Refuse new keys for nodes that run with other ones."""
    if present is None or not present.ready_replicas:
        return
    read = f"{release.kubectl} exec {release.name}-0 -c kingbus -- cat {KEYS_FOLDER}"
    files = " ".join(f"--from-file={key}=<({read}/{key})" for key in (CLUSTER_KEY, ADMIN_TOKEN))
    raise ChangeRefusedError(
        f"the Secret {release.keys_secret} is gone, and the running nodes would not work with new keys",
        hint=f"restore it, or copy it from a running pod: {release.kubectl} create secret generic "
        f"{release.keys_secret} {files}",
    )


def choose_member(release: Release, states: Mapping[str, PodState]) -> str | None:
    """Choose the pod at which to remove members, or None if no cluster was founded. `states` has all present pods."""
    if member := next((pod for pod, state in states.items() if state is PodState.MEMBER), None):
        return member
    # A silent pod's volume may hold a cluster, beside which the pods of a shorter list would found a second one.
    if PodState.SILENT not in states.values():
        return None
    raise ChangeRefusedError(
        f"no member of {release.name} answers, so none can be removed before its pod goes",
        hint=f"mend the pods with an upgrade that keeps replicas at {len(states)}, and lower it then; "
        "if the relay has never run, uninstall it, and install it again",
    )
