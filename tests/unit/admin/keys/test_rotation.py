"""A cluster key is replaced, and everybody comes to the new one."""

import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from trio.testing import wait_all_tasks_blocked

from kingbus.admin.api.errors import ConflictError, UnavailableError
from kingbus.admin.common.proposals import NodeLaggingError
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.keys.models import IssueCertificate, RevokeCertificate, RotateAuthority, RotateKey
from kingbus.admin.keys.rotation import KeyRotationOperations, list_client_certificates
from kingbus.base.pb.command_pb2 import Command, JoinToken, MemberAttributes, SourceConfig
from kingbus.base.security.authority import ClusterCertificateAuthority, TrustedAuthorities, is_pinned_ca_or_successor
from kingbus.base.security.requirement import ConnectionTlsProperties
from kingbus.base.security.secrets import (
    SOURCE_PASSWORD_CIPHER_CONTEXT,
    ClusterKeyring,
    ClusterKeyWriteError,
    WrongKeyError,
)
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Member1, Pair


class Member:
    """One with its own key file and the steps of its daemon."""

    def __init__(self, rig: Rig, made: Member1, configured: Path | None) -> None:
        self.rig = rig
        self.made = made
        self.path = rig.directory / f"{made.node.id:x}.key"
        self.configured = configured
        self.start()

    def start(self) -> None:
        self.keys = ClusterKeyDistributor(
            path=self.path,
            configured=self.configured,
            node=self.made.node,  # type: ignore[arg-type]
            transport=None,  # type: ignore[arg-type]  # nobody has to be asked
            state=lambda: self.rig.state,
            announce=self.made.announcements.announce_key,
            runner=run,
        )
        source = self.made.channel.source
        source.stored._keys = self.keys
        self.rotation = KeyRotationOperations(
            node=self.made.node,  # type: ignore[arg-type]
            relays=self.made.node,  # type: ignore[arg-type]
            keys=self.keys,
            reseal_passwords=source.stored.reencrypt_password,
        )

    async def step(self) -> None:
        """As the daemon does, again and again."""
        await self.keys.step()
        told = MemberAttributes(
            member_id=self.made.node.id, command_version=COMMAND_FORMAT_VERSION_MAX, key_ids=self.keys.key_ids
        )
        self.rig.apply(Command(member_attributes=told))
        await self.rotation.step()


class Rig:
    def __init__(self, directory: Path, files: tuple[Path, Path] | None = None) -> None:
        self.directory = directory
        self.pair = Pair(with_key=False)
        first, second = files or (None, None)
        self.leader = Member(self, self.pair.n1, first)
        self.other = Member(self, self.pair.n2, second)

    @property
    def state(self):
        return self.pair.shared.state

    def apply(self, command: Command) -> None:
        self.pair.shared.index += 1
        command.version = COMMAND_FORMAT_VERSION_MAX
        self.state.apply(self.pair.shared.index, command)

    async def settle(self, *members: Member) -> None:
        for _ in range(4):
            for member in members or (self.leader, self.other):
                await member.step()

    def store_source(self, password: str) -> None:
        secret = self.leader.keys.secret
        config = SourceConfig(addresses=["h:1"], user="repl", started=True)
        config.password.CopyFrom(secret.encrypt_text(password, SOURCE_PASSWORD_CIPHER_CONTEXT))
        self.apply(Command(source_config=config))


async def run(function: Callable[..., object], *arguments: object) -> object:
    return function(*arguments)


async def with_created_key(directory: Path) -> Rig:
    """The leader made it, and the other has received it."""
    rig = Rig(directory)
    await rig.settle(rig.leader)
    rig.leader.keys.secret.store(rig.other.path)
    await rig.other.keys.load_cluster_key()
    await rig.settle()
    return rig


@pytest.mark.parametrize("change", ["revoke", "rotate_authority"])
async def test_ca_rotation_and_revocation_wait_until_the_cluster_key_exists(
    tmp_path: Path, nursery, change: str
) -> None:
    """Its first leader takes requests before it has announced one."""
    rig = Rig(tmp_path)

    async def announce_later() -> None:
        await wait_all_tasks_blocked()
        await rig.settle(rig.leader)

    for member in (rig.leader, rig.other):
        told = MemberAttributes(member_id=member.made.node.id, command_version=COMMAND_FORMAT_VERSION_MAX)
        rig.apply(Command(member_attributes=told))
    nursery.start_soon(announce_later)
    if change == "revoke":
        await rig.leader.rotation.revoke(RevokeCertificate(name="ana", force=True))
        assert [each.name for each in rig.state.cluster_key.revoked] == ["ana"]
    else:
        await rig.leader.rotation.rotate_authority(RotateAuthority())
        assert rig.state.cluster_key.generation == 2


@pytest.mark.parametrize("what", ["key", "ca"])
async def test_key_rotation_request_on_a_lagging_member_returns_503(what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would name what was replaced before, and report a change that was not made."""
    pair = Pair()

    async def catch_up(_node: object) -> None:
        raise NodeLaggingError("this node lags behind the others")

    monkeypatch.setattr("kingbus.admin.keys.rotation.catch_up", catch_up)
    answer = await Browser(pair.n2).ask("POST", f"/cluster/{what}/rotate", json={})
    assert (answer.status_code, "lags behind" in answer.text) == (503, True)


async def test_ca_rotation_request_is_retried_during_a_slow_leader_election(monkeypatch: pytest.MonkeyPatch) -> None:
    pair, failures = Pair(), [UnavailableError("no leader")]

    async def catch_up(_node: object) -> None:
        if failures:
            raise failures.pop()

    monkeypatch.setattr("kingbus.admin.keys.rotation.catch_up", catch_up)
    answer = await Browser(pair.n2).ask("POST", "/cluster/ca/rotate", json={})
    assert not failures
    assert "no leader" not in answer.text


async def test_member_offline_during_key_rotation_gets_the_new_key_from_the_raft_log(tmp_path: Path) -> None:
    """Until then members show certificates of the former one, and no other change begins."""
    rig = await with_created_key(tmp_path)
    former = rig.leader.keys.secret
    rig.store_source("hunter2")

    changed = await rig.leader.rotation.rotate_key(RotateKey())
    assert changed.waits_for == ["n1", "n2"]
    await rig.settle(rig.leader)
    present = rig.leader.keys.secret
    assert present.key_id == changed.key_id != former.key_id
    assert rig.leader.keys.peer_certificate_authorities == TrustedAuthorities(secret=former, next_cluster_key=present)
    assert rig.state.source_config.password.key_id == present.key_id
    assert present.open(rig.state.source_config.password, SOURCE_PASSWORD_CIPHER_CONTEXT) == "hunter2"
    assert "n2: no new cluster key yet" in "".join(map(str, rig.leader.rotation.problems()))
    with pytest.raises(ConflictError, match="waits for n2"):
        await rig.leader.rotation.rotate_key(RotateKey())

    rig.other.start()
    await rig.other.keys.load_cluster_key()
    await rig.settle()
    for member in (rig.leader, rig.other):
        assert member.keys.secret == present
        assert member.keys.peer_certificate_authorities == TrustedAuthorities(secret=present)
        assert ClusterKeyring.load(member.path) == present
        assert ClusterKeyring.load(member.path).with_current_key(former.key_id) == former
        assert "".join(map(str, member.rotation.problems())) == ""
    lineage = rig.leader.keys.client_ca_history
    assert lineage is not None
    assert lineage == rig.other.keys.client_ca_history
    assert lineage.trusted_authorities == TrustedAuthorities(secret=present)
    known = x509.load_pem_x509_certificate(
        ClusterCertificateAuthority.derive_from_cluster_key(present).certificate().encode()
    )
    assert is_pinned_ca_or_successor(
        known, lineage.former, ClusterCertificateAuthority.derive_from_cluster_key(former).fingerprint
    )
    assert present.key not in rig.state.cluster_key.SerializeToString()
    assert not rig.state.cluster_key.HasField("handed")


async def test_member_that_cannot_write_the_new_key_file_keeps_using_the_old_key(tmp_path: Path) -> None:
    """With the former one, for which the others wait; it does not say that it has the new one."""
    rig = await with_created_key(tmp_path)
    former, other = rig.leader.keys.secret, rig.other
    obstacle = other.path.with_name(f"{other.path.name}.new")
    obstacle.mkdir()
    changed = await rig.leader.rotation.rotate_key(RotateKey())
    await rig.settle(rig.leader)
    with pytest.raises(ClusterKeyWriteError, match=rf"cannot be kept in {other.path}: Is a directory"):
        await other.step()
    for _ in ("as it runs", "started again"):
        assert other.keys.peer_certificate_authorities == TrustedAuthorities(secret=former)
        assert other.keys.key_ids == [former.key_id]
        other.start()
        await other.keys.load_cluster_key()

    obstacle.rmdir()
    await rig.settle()
    assert other.keys.peer_certificate_authorities == TrustedAuthorities(secret=rig.leader.keys.secret)
    assert ClusterKeyring.load(other.path).key_id == changed.key_id


async def test_cluster_key_rotation_invalidates_unused_join_tokens(tmp_path: Path) -> None:
    """Whoever has the former key could take their secrets; one that was used stays listed."""
    rig = await with_created_key(tmp_path)
    for name, used_by in (("open", ""), ("used", "n3")):
        rig.apply(Command(join_token=JoinToken(id=name, expires=2**40)))
        if used_by:
            rig.apply(Command(join_token=JoinToken(id=name, expires=2**40, used_by=used_by)))
    await rig.leader.rotation.rotate_authority(RotateAuthority())
    assert set(rig.state.join_tokens) == {"open", "used"}
    await rig.leader.rotation.rotate_key(RotateKey())
    await rig.settle()
    assert set(rig.state.join_tokens) == {"used"}


async def test_certificate_revocation_survives_key_and_ca_rotations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever changes, as a file may name the former authority. When others need the room, those go first that count
    nowhere else.
    """
    monkeypatch.setattr("kingbus.admin.keys.rotation.REVOKED_MAX", 2)
    rig = await with_created_key(tmp_path)
    rotation = rig.leader.rotation

    async def revoke(name: str) -> None:
        await rotation.revoke(RevokeCertificate(name=name, force=True))
        assert name in rotation.revoked.times

    await revoke("a")
    await rotation.rotate_key(RotateKey())
    await revoke("b")
    with pytest.raises(ConflictError, match="the certificates of 2 names are revoked"):
        await revoke("c")
    assert set(rig.other.rotation.revoked.times) == {"a", "b"}
    await rig.settle()
    assert not rig.state.cluster_key.former_id
    assert set(rotation.revoked.times) == {"a", "b"}
    await rotation.rotate_authority(RotateAuthority())
    assert set(rotation.revoked.times) == {"a", "b"}
    await revoke("c")
    assert set(rotation.revoked.times) == {"b", "c"}


async def client_of(rotation: KeyRotationOperations, name: str) -> ConnectionTlsProperties:
    """What a listener knows of a client with a new certificate."""
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    issued = await rotation.issue(IssueCertificate(name=name, public_key=pem, ttl=86400))
    made = x509.load_pem_x509_certificate(issued.certificate.encode())
    return ConnectionTlsProperties(
        name=name,
        issuer="/" + made.issuer.rfc4514_string(),
        certificate_serial_number=made.serial_number,
        certificate_valid_from=int(made.not_valid_before_utc.timestamp()),
        has_verified_certificate=True,
    )


@pytest.mark.parametrize("clock_error", [-400 * 86400, -7200, 0, 7200, 400 * 86400])
async def test_certificate_revocation_works_despite_clock_skew_between_leaders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock_error: int
) -> None:
    """The leader that revokes has another clock than the one that issues."""
    rotation = (await with_created_key(tmp_path)).leader.rotation
    clock = SimpleNamespace(time=lambda: time.time() + clock_error)
    monkeypatch.setattr("kingbus.admin.keys.rotation.time", clock)
    clients = [await client_of(rotation, "app")]
    for _ in range(2):
        await rotation.revoke(RevokeCertificate(name="app"))
        assert all(map(rotation.revoked.is_certificate_revoked, clients))
        clients.append(await client_of(rotation, "app"))
        assert not rotation.revoked.is_certificate_revoked(clients[-1])
        assert clients[-1].certificate_valid_from < time.time()


async def test_key_or_ca_rotation_that_would_invalidate_client_certificates_requires_force(tmp_path: Path) -> None:
    """It outlasts one change. The second one is refused until there are new ones, or forced."""
    rig = await with_created_key(tmp_path)
    rotation, public = rig.leader.rotation, ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    async def issue(name: str) -> x509.Certificate:
        issued = await rotation.issue(IssueCertificate(name=name, public_key=pem))
        return x509.load_pem_x509_certificate(issued.certificate.encode())

    def is_accepted(certificate: x509.Certificate) -> bool:
        lineage = rig.other.keys.client_ca_history
        assert lineage is not None
        accepted = x509.load_pem_x509_certificates(lineage.client_authorities_pem().encode())
        return certificate.issuer in [each.subject for each in accepted]

    old, app = await issue("old"), await issue("app")
    assert (await rotation.rotate_authority(RotateAuthority())).clients == ["app", "old"]
    await rig.settle()
    assert is_accepted(old)
    renewed = await issue("app")
    for change, forced in (
        (rotation.rotate_key, RotateKey(force=True)),
        (rotation.rotate_authority, RotateAuthority(force=True)),
    ):
        with pytest.raises(ConflictError, match=r"certificates of clients: (old|app)$"):
            await change(type(forced)())  # type: ignore[arg-type]
        told = await change(forced)  # type: ignore[arg-type]
        assert told.clients == (["app"] if change == rotation.rotate_key else [])
        await rig.settle()
        assert not is_accepted(old)
        assert not is_accepted(app)
        assert is_accepted(renewed) == bool(told.clients)
        known = list_client_certificates(rig.state.cluster_key)
        assert [each.name for each in known] == told.clients


async def test_repeated_key_rotation_request_rotates_the_key_only_once(tmp_path: Path) -> None:
    """It names the one to be replaced."""
    rig = await with_created_key(tmp_path)
    asked = rig.pair.n1.node.state.cluster_key.key_id
    first = await rig.leader.rotation.rotate_key(RotateKey(key_id=asked))
    await rig.settle()
    again = await rig.leader.rotation.rotate_key(RotateKey(key_id=asked))
    assert again.model_dump() == {"key_id": first.key_id, "waits_for": [], "clients": []}


async def test_key_file_rotation_requires_the_new_key_on_every_member(tmp_path: Path) -> None:
    """The first line of the file is the key to use. The key itself is never in the log."""
    old, new = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    files = tmp_path / "a", tmp_path / "b"
    for file in files:
        old.store(file)
    rig = Rig(tmp_path, files)
    for member in (rig.leader, rig.other):
        await member.keys.load_cluster_key()
    await rig.settle()
    with pytest.raises(ConflictError, match="which is in use"):
        await rig.leader.rotation.rotate_key(RotateKey())
    old.with_new_encryption_key(new).store(files[0])
    await rig.leader.keys.reload_key_file()
    await rig.settle()
    with pytest.raises(ConflictError, match=r"n2: key .* is not in cluster-key-file there"):
        await rig.leader.rotation.rotate_key(RotateKey())

    old.with_new_encryption_key(new).store(files[1])
    await rig.other.keys.reload_key_file()
    await rig.settle()
    assert rig.other.keys.secret == old
    await rig.leader.rotation.rotate_key(RotateKey())
    assert not rig.state.cluster_key.HasField("handed")
    await rig.settle()
    assert (
        rig.leader.keys.peer_certificate_authorities
        == rig.other.keys.peer_certificate_authorities
        == TrustedAuthorities(secret=new)
    )
    assert not rig.other.path.exists()

    old.store(files[1])
    rig.other.start()
    with pytest.raises(WrongKeyError, match="the cluster has key"):
        await rig.other.keys.load_cluster_key()


async def test_key_rotation_stops_trusting_the_old_ca_if_it_issued_no_client_certificates(tmp_path: Path) -> None:
    """Otherwise a copy of it would be as good as an administrator's password."""
    rig = await with_created_key(tmp_path)
    await rig.leader.rotation.rotate_key(RotateKey())
    await rig.settle()
    lineage = rig.other.keys.client_ca_history
    assert lineage is not None
    assert lineage.former
    assert lineage.client_authorities_pem() == lineage.trusted_authorities.accepted_authorities_pem()
