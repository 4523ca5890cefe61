"""Runs `kingbus setup prepare`: reads the servers, and writes the site's folder.

A site that lacks only lines of `my.cnf` gets its folder. Any other obstacle leaves none behind, so that the same
command can be repeated.
"""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.archive_locations import DIRECTORY, S3
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.config import loading
from kingbus.failover.readiness.candidates import list_candidate_warnings
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.mysql.servers.server_info import GTID_MODE
from kingbus.setup.folder import bundle, contents, folder_files, templates
from kingbus.setup.folder.contents import Archive
from kingbus.setup.folder.site import CA_FILE, KEY_FILE, SITE_FILE, TARGET_CA_FILE, Kind, SetupError, Site, place_nodes
from kingbus.setup.prepare import server_steps, settings, survey, topology
from kingbus.setup.prepare.start import choose_reserve, require_start

STALE_DUMP_SECONDS_MAX: Final = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    servers: Sequence[Address]
    folder: Path
    kind: Kind
    nodes: Sequence[str] = ()
    archive: Archive | None = None
    reserve: int | None = None
    proxy_bind: Address | None = None
    login: str = ""
    aws_region: str = ""
    start_from: str = ""
    target_ca: str = ""
    """The authorities of the servers' certificates, as PEM."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared:
    site: Site
    primary: survey.Server
    replicas: Sequence[survey.Server] = ()
    reserve: int
    steps: Sequence[str] = ()
    """What the operator does at the servers before `apply`, in order."""
    is_ready: bool = True
    """Whether `apply` can do without those steps."""
    later_steps: Sequence[str] = ()
    notes: Sequence[str]


def check_folder(folder: Path) -> None:
    """Raise SetupError if something has the folder's name."""
    if os.path.lexists(folder):
        raise SetupError(
            f"{folder} exists already, and is never overwritten",
            hint="for a new cluster, name another folder with --to, or remove this one if none of its bundles is "
            "installed. Otherwise install them, and go on with `kingbus setup apply`, which checks the servers again. "
            "To change a running site, use `kingbus setup update`",
        )


def prepare_site(request: Request, account: OperatorAccount) -> Prepared:
    """Check the servers, and write the folder. This call blocks, and raises KingbusError."""
    # One after the other, so that a wrong password counts as one failed login.
    read = partial(survey.read_server, account, relay_user=RELAY_USER, kind=request.kind)
    try:
        servers = [read(str(address)) for address in request.servers]
    except survey.HiddenReplicationError as error:
        error.hint = f"{settings.RELAY_ONLY_HINT}. For automatic failover: {error.hint}"
        raise
    if request.kind.has_one_server:
        return _prepare_relay(request, account, servers)
    servers = [_without_stale_dumps(account, each, servers) for each in servers]
    # Read the primary last, or its newest transactions would seem errant at a replica.
    primary = survey.with_fresh_gtids(account, topology.find_primary(servers))
    replicas = [each for each in servers if each.address != primary.address]
    for replica in replicas:
        topology.check_replica(replica, primary, servers, account.login_options)
    warnings = list_candidate_warnings(account, primary.address, [e.address for e in replicas if e.applies_all_at_once])
    found = settings.assess(primary, replicas)
    reserve = choose_reserve(primary, servers, request.reserve)
    site = _write_site(request, account, primary, reserve, found)
    cnf = {str(each): str(request.folder / site.cnf_file(each)) for each in site.servers}
    after = {str(each): str(request.folder / site.cnf_file(each, after=True)) for each in site.servers}
    return Prepared(
        site=site,
        primary=primary,
        replicas=replicas,
        reserve=reserve,
        steps=list(server_steps.list_steps(found, cnf, servers)),
        is_ready=not any(needs.required for needs in found),
        later_steps=[
            server_steps.describe_after_step(e.server, after[e.server.address], servers) for e in found if e.after
        ],
        notes=[*topology.describe_unlisted(servers), *settings.list_notes(found), *_list_notes(request), *warnings],
    )


def _prepare_relay(request: Request, account: OperatorAccount, servers: Sequence[survey.Server]) -> Prepared:
    primary = topology.find_primary(servers) if len(servers) > 1 else servers[0]
    settings.require_source(primary)
    settings.require_account_changes(primary)
    reserve = choose_reserve(primary, servers, request.reserve)
    notes = [f"{e.address} is a replica of the primary, and stays as it is" for e in servers if e is not primary]
    notes += [*settings.list_relay_notes(primary), *_list_notes(request)]
    site = _write_site(request, account, primary, reserve, ())
    return Prepared(site=site, primary=primary, reserve=reserve, notes=notes)


def _write_site(
    request: Request, account: OperatorAccount, primary: survey.Server, reserve: int, found: Sequence[settings.Needs]
) -> Site:
    mode = GTID_MODE if request.kind.needs_gtids else primary.mode
    require_start(request.start_from, primary, mode, hint="leave --start-from out, or give it")
    key, source = ClusterKeyring.generate_random_key(), Address.parse(primary.address)
    site = contents.generate_site(
        key,
        flavor=primary.facts.dialect.flavor,
        servers=[source] if request.kind.has_one_server else request.servers,
        nodes=place_nodes(request.servers, source, request.nodes),
        user=account.user,
        target_tls=account.login_policy.tls_mode,
    )
    site = replace(
        site, kind=request.kind, login=request.login, aws_region=request.aws_region, start_from=request.start_from
    )
    _write_folder(request.folder, dict(_build_files(request, site, key, reserve, found)))
    return site


def _without_stale_dumps(
    account: OperatorAccount, server: survey.Server, servers: Sequence[survey.Server]
) -> survey.Server:
    """Wait for the old dump threads of replicas that have just reconnected, which would count as unlisted replicas."""
    deadline = time.monotonic() + STALE_DUMP_SECONDS_MAX
    while topology.has_extra_dumps(server, servers) and time.monotonic() < deadline:
        time.sleep(0.5)
        server = survey.with_fresh_dumps(account, server)
    return server


def _build_files(
    request: Request, site: Site, key: ClusterKeyring, reserve: int, found: Sequence[settings.Needs]
) -> Iterator[tuple[str, bytes]]:
    ca = TrustedAuthorities(secret=key).accepted_authorities_pem()
    yield SITE_FILE, site.to_json().encode()
    yield CA_FILE, ca.encode()
    yield KEY_FILE, f"{key.key.hex()}\n".encode()
    yield site.kind.proxy_file, templates.first_proxy_config(site, ca, request.proxy_bind).encode()
    if request.target_ca:
        yield TARGET_CA_FILE, request.target_ca.encode()
    for node in site.nodes:
        built = contents.build_bundle(
            site, node, key=key, ca=ca, reserve=reserve, archive=request.archive, target_ca=request.target_ca
        )
        loading.parse_text(built.files[bundle.NODE_CONFIG].decode())
        yield node.bundle_file, built.pack()
    for needs in found:
        address = Address.parse(needs.server.address)
        if needs.before:
            yield site.cnf_file(address), needs.before_cnf().encode()
        if needs.after:
            yield site.cnf_file(address, after=True), needs.after_cnf().encode()


def _write_folder(folder: Path, files: Mapping[str, bytes]) -> None:
    check_folder(folder)
    try:
        folder_files.write(folder, {**files, **folder_files.missing_gitignore(folder)})
    except SetupError as error:
        raise SetupError(str(error), hint="name another folder with --to") from None


def _list_notes(request: Request) -> Iterator[str]:
    if len(request.nodes) == 1:
        effect = "with semi-sync, commits wait" if request.kind.has_guards else "readers wait"
        yield f"one node is only for a trial: {effect} whenever it is down"
    archive = request.archive
    if archive is None:
        yield "without --archive, a recovery reaches back only as far as the reserve"
    elif archive.kind is S3 and bundle.ARCHIVE_ACCESS_KEY not in archive.files:
        yield (
            "KINGBUS_ARCHIVE_ACCESS_KEY and KINGBUS_ARCHIVE_SECRET_KEY are not set, so the nodes "
            "will use their machines' role for the archive"
        )
    elif archive.kind not in {DIRECTORY, S3} and bundle.ARCHIVE_CREDENTIALS not in archive.files:
        yield "no variable has a login for the archive, so the nodes will use their machines' identity"
    if archive is not None and archive.kind.extra:
        yield f"the archive needs kingbus[{archive.kind.extra}] on each machine with a node"
