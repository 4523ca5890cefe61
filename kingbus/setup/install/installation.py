"""Checks whether a bundle fits this machine, and writes its files.

A repetition adds what is missing, and writes the units of the installed release. `delivery` decides about other files.

`Rollout` puts an installation into effect under systemd, and restarts only the services that run something outdated.
"""

import os
import random
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from urllib.parse import urlsplit

from kingbus import __version__
from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.files import (
    folder_exists,
    make_directory_durably,
    path_exists,
    replace_file_atomically,
    sync_directory,
)
from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT
from kingbus.base.security.authority import all_ca_generations_pem
from kingbus.base.security.login_files import LoginFile, read_login_file
from kingbus.base.security.secrets import ClusterKeyring, Secret
from kingbus.base.texts import quote_shell_words
from kingbus.cluster.storage.directory import read_identity_file
from kingbus.cluster.storage.layout import FILES_ALLOWED_IN_EMPTY_DIRECTORY
from kingbus.daemon.config import Config, parse_text
from kingbus.daemon.config.installed import RECEIPT
from kingbus.setup.folder import templates
from kingbus.setup.folder.bundle import (
    ADMIN_PASSWORD,
    CLUSTER_KEY,
    GUARD_CA,
    GUARD_ENVIRONMENT,
    GUARD_TOKEN,
    GUARD_UNIT,
    MODES,
    NODE_CONFIG,
    NODE_UNIT,
    RELAY_ONLY,
    Bundle,
)
from kingbus.setup.folder.contents import change_values, parse_config
from kingbus.setup.folder.site import SetupError
from kingbus.setup.install import checks, delivery, machine, services
from kingbus.setup.install.own_node import CLAIM_SECONDS, POLL_SECONDS, OwnNode
from kingbus.setup.install.services import GUARD, NODE

_NODE_FOLDER: Final = "etc/kingbus/"
_GUARD_FOLDER: Final = "etc/kingbus-guard/"
_SERVICES: Final = {services.NODE: NODE_UNIT, services.GUARD: GUARD_UNIT}
_UNITS: Final = tuple(_SERVICES.values())
_WRITTEN_LAST: Final = (CLUSTER_KEY, *_UNITS)
"""`setup apply` concludes from the key that the other secrets are there, and a unit's stamp stands for all files."""
_TRUSTED_KEYS_MAX: Final = 4
_STARTING_OVER: Final = 'follow "Starting over" in docs/operating/removal.md'
_REMOVAL: Final = (
    f"nothing was changed. Each `setup prepare` makes a new cluster; to replace the installed one, {_STARTING_OVER}"
)
_PATIENCE_SECONDS: Final = 15
_RETURN_SECONDS_MAX: Final = 60
_TURN_SECONDS_MAX: Final = 5 * CLAIM_SECONDS


class Installation:
    """One bundle on this machine. Only `write` changes anything.

    Without a `user`, the files go below `root` and belong to whoever runs the command.
    If `with_guard` is None, a bundle of `setup prepare` brings a guard, and a later one keeps the machine's choice.
    A relay-only site has none until it goes on to automatic failover.
    The constructor and all methods raise SetupError, ConfigError or OSError.
    """

    def __init__(self, bundle: Bundle, *, root: Path, user: machine.User | None, with_guard: bool | None) -> None:
        self._bundle, self._root, self._user = bundle, root, user
        self._receipt = f"{bundle.cluster} {bundle.host}\n".encode()
        self._takes_archive = False
        self.warnings: list[str] = []
        checks.require_own_host(bundle.host)
        self._files = dict(bundle.files)
        if user is None:
            self._move_below_root()
        self._is_repeated = self._recognize_files(bundle)
        record = delivery.Delivery.parse(self._installed(delivery.RECORD), what=str(root / delivery.RECORD))
        self._delivery = record.begin(bundle)
        if with_guard is None:
            is_going_on = self._installed(RELAY_ONLY) is not None
            with_guard = RELAY_ONLY not in bundle.files and (not bundle.revision or is_going_on or self._had_guard())
        if not with_guard:
            self._files = {
                name: data
                for name, data in self._files.items()
                if name != GUARD_UNIT and not name.startswith(_GUARD_FOLDER)
            }
        self._choose_files()
        self._config = parse_text(self._text(NODE_CONFIG))
        self._program = machine.find_program()
        self._former_units = {name: self._installed(name) for name in _UNITS}
        self._fit_units()

    def check(self) -> None:
        """Check the data directory, the ports, the program, an archive directory and SELinux."""
        data = self._config.data_dir
        identity = read_identity_file(data)
        if identity is not None and identity.name != self._config.name:
            otherwise = "" if self._is_repeated else f". If it is the machine of another cluster, {_STARTING_OVER}"
            raise SetupError(
                f"{data} has the data of the node {identity.name}",
                hint=self._advise_clone(f"the machine of {identity.name}") + otherwise,
            )
        if not self._is_repeated and _names_in(data) - FILES_ALLOWED_IN_EMPTY_DIRECTORY:
            raise SetupError(f"{data} has another cluster's data", hint=_REMOVAL)
        if identity is None and self._former_units[NODE_UNIT] is None:
            # Later, the node itself may hold the ports.
            checks.require_free_ports(self._config)
        self._require_room_for_keys()
        if self._user is not None:
            machine.require_runnable(self._program, self._user)
        if self._archive is not None:
            self._check_archive(self._archive)
        listener = self._config.server.addr if self._config.server else None
        self.warnings += checks.list_selinux_warnings(self._root, listener.port if listener else DEFAULT_LISTENER_PORT)

    @contextmanager
    def trial_config(self) -> Iterator[Config]:
        """Yield the node's configuration, with temporary copies of the bundle's files."""
        with TemporaryDirectory(prefix="kingbus-install-") as folder:
            copies = {}
            for name, data in self._files.items():
                if name.startswith(_NODE_FOLDER):
                    copy = Path(folder, Path(name).name)
                    copy.touch(mode=0o600)
                    copy.write_bytes(data)
                    copies[str(self._root / name)] = str(copy)
            text = change_values(self._text(NODE_CONFIG), lambda value: copies.get(value, value))
            yield parse_text(text)

    def write(self) -> None:
        """Make the user, the folders and the files."""
        mask = os.umask(0o022)
        try:
            if self._user is not None:
                self._take_archive(self._user)
                self._user.create()
            self._make_folders()
            # The receipt comes first, so that an interrupted run can be repeated.
            self._put(RECEIPT, self._receipt, 0o644)
            self._put(delivery.RECORD, self._delivery.encode(), 0o644)
            for name in (*(each for each in self._files if each not in _WRITTEN_LAST), *_WRITTEN_LAST):
                if name in self._files:
                    self._put(name, self._files[name], MODES[name])
            if RELAY_ONLY not in self._files:
                (self._root / RELAY_ONLY).unlink(missing_ok=True)
            self._put(delivery.RECORD, self._delivery.finish(self._files).encode(), 0o644)
        finally:
            os.umask(mask)

    def services(self) -> list[str]:
        return [service for service, unit in _SERVICES.items() if unit in self._files]

    def is_outdated(self, service: str, environment: bytes | None = None) -> bool:
        """Judge a process by its `environment`, or else by the unit that the machine had before."""
        unit = _SERVICES[service]
        started = environment or self._former_units[unit]
        return started is not None and services.find_stamp(started) != services.find_stamp(self._files[unit])

    def changes_node_files(self) -> bool:
        return any(self._installed(name) not in {None, self._files[name]} for name in (NODE_CONFIG, CLUSTER_KEY))

    def connect(self, stack: ExitStack) -> OwnNode:
        """Make a client with the machine's and the bundle's secrets, since the cluster may use either."""
        logins = [*map(LoginFile.parse, self._both_texts(GUARD_TOKEN)), read_login_file(self._config.auth.token_file)]
        tokens = [each.strip() for login in logins for each in (login.newest, *login.former)]
        tokens += [f"{self._config.auth.first_admin}:{each.strip()}" for each in self._both_texts(ADMIN_PASSWORD)]
        return OwnNode(stack, self._config, self._build_tls, [Secret(each) for each in dict.fromkeys(tokens) if each])

    def _both_texts(self, name: str) -> list[str]:
        return [each.decode(errors="replace") for each in (self._installed(name), self._bundle.files.get(name)) if each]

    def _build_tls(self) -> ClientTls:
        keys = delivery.list_keys(self._files[CLUSTER_KEY])[:_TRUSTED_KEYS_MAX]
        authorities = [
            all_ca_generations_pem(ClusterKeyring.from_peer_reply(bytes.fromhex(each.decode()))) for each in keys
        ]
        for text in set(self._both_texts(GUARD_CA)):
            with suppress(ssl.SSLError, TypeError, ValueError):
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
                authorities.append(text)
        return ClientTls(authorities="\n".join(authorities), origin=f"the cluster key or {self._root / GUARD_CA}")

    def commands(self) -> Iterator[str]:
        """Yield the commands that start the node and the guard without systemd."""
        yield services.node_command(self._program, self._root)
        if GUARD_UNIT in self._files:
            yield services.guard_command(self._program, self._root, self._text(GUARD_ENVIRONMENT))

    @property
    def _archive(self) -> Path | None:
        archive = self._config.archive
        return None if archive is None else archive.location.directory

    def _text(self, name: str) -> str:
        try:
            return self._files[name].decode()
        except UnicodeDecodeError:
            raise SetupError(f"{name} is not text in UTF-8") from None

    def _installed(self, name: str) -> bytes | None:
        path = self._root / name
        return path.read_bytes() if path_exists(path) else None

    def _move_below_root(self) -> None:
        """Let the files name each other below the root. The archive is shared, so it stays."""
        text = self._text(NODE_CONFIG)
        config = parse_text(text)

        def moved(value: str) -> str:
            is_folder = Path(value) in {config.data_dir, config.log_dir}
            is_own = is_folder or value.startswith(f"/{_NODE_FOLDER}")
            return str(self._root / value.lstrip("/")) if is_own else value

        self._files[NODE_CONFIG] = change_values(text, moved).encode()
        environment = self._text(GUARD_ENVIRONMENT)
        below = f"{self._root / _GUARD_FOLDER}/"
        self._files[GUARD_ENVIRONMENT] = environment.replace(f"/{_GUARD_FOLDER}", below).encode()

    def _recognize_files(self, bundle: Bundle) -> bool:
        """Return whether the bundle was installed here before. Refuse any other installation."""
        receipt = self._installed(RECEIPT)
        if receipt == self._receipt or self._was_made_by_hand(receipt):
            return True
        if receipt is not None:
            cluster, _, host = receipt.decode(errors="replace").strip().partition(" ")
            if cluster == bundle.cluster:
                hint = f"{self._advise_clone(host)}. If it is {host} itself, install {host}.bundle"
                raise SetupError(f"{self._root / _NODE_FOLDER} belongs to the node on {host}", hint=hint)
            raise SetupError(f"{self._root / _NODE_FOLDER} belongs to another cluster", hint=_REMOVAL)
        for name, data in self._files.items():
            if name not in _UNITS and self._installed(name) not in {None, data}:
                raise SetupError(
                    f"{self._root / name} is not from this bundle, and may be another cluster's", hint=_REMOVAL
                )
        return self._installed(CLUSTER_KEY) is not None  # somebody has unpacked the bundle

    def _advise_clone(self, original: str) -> str:
        """Say how a cloned machine gets rid of the original's node and guard, while the site runs on."""
        config = parse_text(self._text(NODE_CONFIG))
        folders = [self._root / each for each in (_NODE_FOLDER, _GUARD_FOLDER, services.GUARD_DATA)]
        folders += filter(None, (config.data_dir, config.log_dir))
        if self._user is None:
            steps = f"stop its node and guard, and run `{quote_shell_words(['rm', '-rf', *map(str, folders)])}`"
        else:
            # systemd keeps the guard's files there, and only a link at the usual place.
            folders.append(self._root / "var/lib/private" / Path(services.GUARD_DATA).name)
            stop = machine.DISABLE_COMMAND if self._installed(GUARD_UNIT) else machine.DISABLE_NODE_COMMAND
            steps = f"run as root `{stop}; {quote_shell_words(['rm', '-rf', *map(str, folders)])}`"
        return (
            f"nothing was changed. If this machine is a clone of {original}, then on the clone alone {steps}, "
            "and repeat this command"
        )

    def _was_made_by_hand(self, receipt: bytes | None) -> bool:
        """Recognize the bundle's node in files that were copied from another member, or written from scratch."""
        if (config := self._installed(NODE_CONFIG)) is None:
            return False
        found, given = parse_config(config.decode(errors="replace")), parse_config(self._text(NODE_CONFIG))
        if any(found.get(key) != given.get(key) for key in ("name", "peer-url")):
            return False
        if urlsplit(str(found.get("peer-url"))).hostname != self._bundle.host.lower():
            return False
        if receipt is not None:
            return receipt.split()[:1] == self._receipt.split()[:1]
        keys = delivery.list_keys(self._installed(CLUSTER_KEY) or b"")
        return not set(keys).isdisjoint(delivery.list_keys(self._files[CLUSTER_KEY]))

    def _had_guard(self) -> bool:
        """Return False if the node was installed without a guard, whose folder is made before any file."""
        has_node = self._installed(RECEIPT) and self._installed(NODE_CONFIG)
        return not has_node or any(path_exists(self._root / name) for name in (_GUARD_FOLDER, GUARD_UNIT))

    def _choose_files(self) -> None:
        for name, data in self._files.items():
            if name in _UNITS or (found := self._installed(name)) is None:
                continue
            try:
                self._files[name] = self._delivery.choose(name, data, found)
                if delivery.differs(name, data, self._files[name]):
                    kept = "your settings are" if self._files[name] != found else "is"
                    self.warnings.append(f"{self._root / name} differs from the bundle, and {kept} kept")
            except UnicodeDecodeError:
                raise SetupError(f"{name} is not text in UTF-8") from None

    def _require_room_for_keys(self) -> None:
        if set(delivery.list_keys(self._installed(CLUSTER_KEY) or b"")) - {
            *delivery.list_keys(self._files[CLUSTER_KEY])
        }:
            raise SetupError(
                f"{self._root / CLUSTER_KEY} has no room for another key",
                hint="keep a copy of the file, and delete its last lines unless an encrypted log still needs them",
            )

    def _put(self, name: str, data: bytes, mode: int) -> None:
        """Write a file if it differs. It has its owner before its name, so the node can read it at any time."""
        path = written = self._root / name
        if self._installed(name) != data:
            make_directory_durably(path.parent, mode=0o755)
            written = path.with_name(f".{path.name}.next")
            replace_file_atomically(written, data, mode=mode)
        written.chmod(mode)
        if self._user is not None:
            is_nodes = name.startswith(_NODE_FOLDER) and mode == MODES[CLUSTER_KEY]
            os.chown(written, *((self._user.uid, self._user.gid) if is_nodes else (0, 0)))
        if written != path:
            written.replace(path)
            sync_directory(path.parent)

    def _fit_units(self) -> None:
        folders = (self._config.data_dir, self._config.log_dir, self._archive)
        writes = [each for each in folders if each and each != self._root / services.NODE_DATA]
        # A running node reads its secrets again, but keeps encrypting its log with the key of its start.
        revision = self._delivery.secrets_revision
        secrets = {
            NODE_UNIT: revision if self._config.at_rest.encrypt != "none" else 0,
            GUARD_UNIT: (revision, self._files.get(GUARD_CA)),
        }
        for name in filter(self._files.__contains__, _UNITS):
            unit = services.fit_unit(
                templates.read_template(Path(name).name),
                self._program,
                reads=machine.program_folders(),
                writes=writes if name == NODE_UNIT else (),
                needs=[each for each in folders[:2] if each and name == NODE_UNIT],
            )
            self._files[name] = services.stamp_unit(unit, __version__, secrets[name]).encode()

    def _check_archive(self, archive: Path) -> None:
        is_writable = machine.can_write(archive, self._user)
        if self._user is None:
            if not is_writable:
                self.warnings.append(f"the archive {archive} is no folder that you can write to")
            return
        if not folder_exists(archive):
            raise SetupError(
                f"the archive {archive} is no directory on this machine",
                hint="mount the same directory there on every node's machine",
            )
        if not is_writable:
            is_roots = archive.stat().st_uid == 0 and machine.can_write(archive, None)
            if not is_roots or _names_in(archive) - {"lost+found"}:
                raise _unwritable(archive, self._user)
            self._takes_archive = True
        if archive.stat().st_dev == self._root.stat().st_dev:
            self.warnings.append(f"the archive {archive} is on this machine's own disk; all nodes must share it")
        if self._user.gid != machine.USUAL_ID:
            self.warnings.append(
                f"the group {machine.USER} has the id {self._user.gid} here; to share the archive, "
                "it needs the same id on every node's machine"
            )

    def _take_archive(self, user: machine.User) -> None:
        """Give the node's user an archive directory that is empty and still belongs to root."""
        if not self._takes_archive or (archive := self._archive) is None:
            return
        before = archive.stat()
        os.chown(archive, user.uid, user.gid)
        archive.chmod(0o2770)
        if not machine.can_write(archive, user):
            os.chown(archive, before.st_uid, before.st_gid)
            archive.chmod(before.st_mode)
            raise _unwritable(archive, user)

    def _make_folders(self) -> None:
        uid, gid = (self._user.uid, self._user.gid) if self._user else (-1, -1)
        folders = [(self._root / _NODE_FOLDER, 0o750, -1, gid)]
        folders += [
            (path, 0o700, uid, gid)
            for path in (self._config.data_dir, self._config.log_dir)
            if path and _names_in(path) <= FILES_ALLOWED_IN_EMPTY_DIRECTORY
        ]
        if GUARD_UNIT in self._files:
            # The guard's user must read the certificates. systemd hands it the secrets.
            folders.append((self._root / _GUARD_FOLDER, 0o755, -1, -1))
            if self._user is None:
                folders.append((self._root / services.GUARD_DATA, 0o700, -1, -1))
        for path, mode, owner, group in folders:
            make_directory_durably(path, mode=mode)
            path.chmod(mode)
            os.chown(path, owner, group)


def _unwritable(archive: Path, user: machine.User) -> SetupError:
    return SetupError(
        f"the user {machine.USER} cannot write to the archive {archive}",
        hint=f"run `chown {user.uid}:{user.gid}` on it, at the file server if need be, and let "
        "that user pass the folders above it",
    )


def _names_in(folder: Path) -> set[str]:
    return {each.name for each in folder.iterdir()} if path_exists(folder) else set()


class Rollout:
    """Call `prepare` before the files are written, and `finish` afterwards. Both raise SetupError."""

    def __init__(self, installation: Installation, node: OwnNode, report: Callable[[str], None]) -> None:
        self._installation, self._node, self._report = installation, node, report

    def prepare(self, *, is_removed: bool) -> None:
        """Wait until the cluster can spare what must restart. A refusal has changed nothing."""
        if is_removed or self._node.identity is None:
            # A node that waits to be added has read its key and the list of members for good.
            if is_removed or self._installation.changes_node_files():
                machine.stop_service(NODE)
        elif self._is_outdated(NODE):
            self._wait_until_spared()
            self._node.hand_over()
        else:
            self._wait_for_promotion("nothing was changed")

    def finish(self) -> str:
        """Start or restart the services. Return why the node is not ready if it only waits for the others' start."""
        is_restarted = self._start(NODE)
        trouble, is_excused, is_member = "", False, self._node.identity is not None
        if is_member:
            trouble = self._node.wait_until_caught_up(_PATIENCE_SECONDS, self._report)
            is_excused = bool(trouble) and not is_restarted and self._node.waits_for_majority()
            if trouble and not is_excused:
                trouble = self._node.wait_until_caught_up(_RETURN_SECONDS_MAX, self._report)
            self._node.release_turn()
        if GUARD in self._installation.services():
            self._wait_for_promotion("the files are installed")
            self._start(GUARD)
            if is_member and not trouble:
                self._wait_for_guard()
        if trouble and not is_excused:
            raise SetupError(
                f"the node runs, but is not ready: {trouble}",
                hint="`journalctl -u kingbus` and `kingbus status` say why; then repeat this command",
            )
        return trouble

    def _is_outdated(self, service: str) -> bool:
        if service not in self._installation.services() or not (process := machine.find_process(service)):
            return False
        return self._installation.is_outdated(service, machine.read_environment(process))

    def _start(self, service: str) -> bool:
        if is_outdated := self._is_outdated(service):
            self._report(f"restarting {service}")
        machine.start_services([service], restart=is_outdated)
        return is_outdated

    def _wait_until_spared(self) -> None:
        began = queued = time.monotonic()
        while self._is_outdated(NODE):
            try:
                # Without a majority no claim can be stored, and the obstacle says more than that error.
                obstacle = self._node.find_obstacle()
                if self._node.is_turn_taken() or not (obstacle or self._node.claim_turn()):
                    obstacle = "another machine is restarting its node"
                    if queued == began:
                        self._report(f"waiting: {obstacle}")
                    queued = time.monotonic()
                elif not (obstacle := obstacle or self._node.find_obstacle()):
                    return
                refusal = f"the cluster cannot spare it: {obstacle}"
            except AdminApiError as error:
                refusal = f"it is unknown whether the cluster can spare it: {error}"
            self._node.release_turn()
            if time.monotonic() > min(queued + _PATIENCE_SECONDS, began + _TURN_SECONDS_MAX):
                raise SetupError(
                    f"this node needs a restart, but {refusal}",
                    hint="nothing was changed. Repeat this command when `kingbus cluster upgrade-check` agrees. If "
                    "commits and replicas may wait meanwhile, as they must with fewer than three voters, run "
                    "`sudo systemctl stop kingbus` on this machine first",
                )
            time.sleep(random.SystemRandom().uniform(POLL_SECONDS, 4 * POLL_SECONDS))

    def _wait_for_promotion(self, outcome: str) -> None:
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while self._is_outdated(GUARD) and (promotion := self._node.find_promotion()):
            if time.monotonic() > deadline:
                raise SetupError(
                    f"the guard needs a restart, but {promotion}",
                    hint=f"{outcome}. Repeat this command when `kingbus status` shows the promotion's end",
                )
            time.sleep(POLL_SECONDS)

    def _wait_for_guard(self) -> None:
        deadline = time.monotonic() + _RETURN_SECONDS_MAX
        while self._node.misses_guard(f"{socket.gethostname()}/{machine.find_process(GUARD)}"):
            if time.monotonic() > deadline:
                raise SetupError(
                    "the guard runs, but the cluster has not heard from it",
                    hint=f"`journalctl -u {GUARD}` says why",
                )
            time.sleep(POLL_SECONDS)
