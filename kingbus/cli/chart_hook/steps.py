"""Prepares a change of a release. Every step may be repeated, and only fewer pods need a working cluster."""

import base64
import secrets
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient, NodeWaitingError, raise_if_waiting
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.files import replace_file_atomically
from kingbus.base.security.authority import all_ca_generations_pem
from kingbus.base.security.secrets import ClusterKeyring, SecretError, read_token_file
from kingbus.cli.chart_hook.kubernetes import Namespace
from kingbus.cli.chart_hook.release import (
    ADMIN_TOKEN,
    CLUSTER_KEY,
    ChangeRefusedError,
    PodState,
    Release,
    StatefulSet,
    check_keys_may_be_made,
    check_node_file,
    check_storage,
    choose_member,
)
from kingbus.cli.common.output import print_stderr

_CA_FILE: Final = "ca.pem"
_STATUS_SECONDS_MAX: Final = 10.0
_REMOVAL_SECONDS_MAX: Final = 200.0


def prepare(release: Release, namespace: Namespace) -> None:
    """Make the release ready for its new manifests. Raises KingbusError if they must not be applied."""
    check_node_file(release)
    found = namespace.read("statefulsets", release.name)
    present = StatefulSet.parse(found) if found else None
    if present is not None:
        check_storage(release, present)
    if namespace.read("secrets", release.keys_secret) is None:
        check_keys_may_be_made(release, present)
        _create_keys(release, namespace)
    with TemporaryDirectory() as name:
        folder = Path(name)
        _fetch_login(release, namespace, folder)
        authority = {"data": {_CA_FILE: (folder / _CA_FILE).read_text()}}
        if not namespace.create("configmaps", release.ca_config_map, authority):
            namespace.replace("configmaps", release.ca_config_map, authority)
        if present is not None and present.replicas > release.replicas:
            _remove_members(release, present.replicas, namespace, folder)


def _create_keys(release: Release, namespace: Namespace) -> None:
    keys = {CLUSTER_KEY: ClusterKeyring.generate_random_key().key.hex(), ADMIN_TOKEN: secrets.token_hex(32)}
    if namespace.create("secrets", release.keys_secret, {"stringData": {key: f"{keys[key]}\n" for key in keys}}):
        print_stderr(f"created the Secret {release.keys_secret}")


def _fetch_login(release: Release, namespace: Namespace, folder: Path) -> None:
    """Write the Secret's files to `folder`, and the authorities that follow from the cluster key."""
    data = (namespace.read("secrets", release.keys_secret) or {}).get("data", {})
    for key in (CLUSTER_KEY, ADMIN_TOKEN):
        replace_file_atomically(folder / key, base64.b64decode(data.get(key, "")), mode=0o600)
    try:
        keys = ClusterKeyring.load(folder / CLUSTER_KEY)
        read_token_file(folder / ADMIN_TOKEN)
    except SecretError as error:
        raise ChangeRefusedError(
            f"the Secret {release.keys_secret} is unusable: {str(error).replace(f'{folder}/', '')}",
            hint=f"it needs the keys {CLUSTER_KEY} and {ADMIN_TOKEN}, each as `openssl rand -hex 32` prints it",
        ) from None
    # The second key is the one in use while a new one waits for `kingbus key rotate`.
    (folder / _CA_FILE).write_text("".join(map(all_ca_generations_pem, (keys, *keys.decrypt_only_keys[:1]))))


def _remove_members(release: Release, present_replicas: int, namespace: Namespace, folder: Path) -> None:
    pods = release.pods(present_replicas)
    with ThreadPoolExecutor(len(pods)) as pool:
        states = dict(zip(pods, pool.map(lambda pod: _ask(release.admin_url(pod), folder), pods), strict=True))
    for pod in pods:
        if states[pod] is PodState.SILENT and not _has_volume(namespace, pod):
            states[pod] = PodState.UNUSED
    member = choose_member(release, states)
    if member is None:
        print_stderr("the nodes have founded no cluster yet, so there is no member to remove")
        return
    login = ["--admin", release.admin_url(member), f"--token-file={folder / ADMIN_TOKEN}", f"--ca={folder / _CA_FILE}"]
    command = [sys.executable, "-m", "kingbus", "member", "keep", *release.pods(release.replicas), *login]
    try:
        subprocess.run(command, check=True, timeout=_REMOVAL_SECONDS_MAX)
    except subprocess.SubprocessError:
        raise ChangeRefusedError(
            f"{release.name} keeps its {present_replicas} pods, because their members could not be removed",
            hint=f"follow the steps above, with `{release.kubectl} exec {member} -c kingbus --` before each kingbus "
            f"command, and repeat the change; an upgrade that keeps replicas at {present_replicas} works meanwhile",
        ) from None


def _has_volume(namespace: Namespace, pod: str) -> bool:
    claim = namespace.read("persistentvolumeclaims", f"data-{pod}")
    return claim is not None and bool(claim["spec"].get("volumeName"))


def _ask(url: str, folder: Path) -> PodState:
    tls = ClientTls(authorities=(folder / _CA_FILE).read_text(), origin="the authority of the cluster key")
    try:
        with AdminClient(url, token=read_token_file(folder / ADMIN_TOKEN), tls=tls) as api:
            raise_if_waiting(api.get_status(seconds=_STATUS_SECONDS_MAX))
    except NodeWaitingError:
        return PodState.WAITING
    except AdminApiError as error:
        print_stderr(str(error))
        return PodState.SILENT
    return PodState.MEMBER
