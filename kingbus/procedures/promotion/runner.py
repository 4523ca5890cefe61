"""Performs a promotion: observes relay and servers, asks `steps` what is next, and does that."""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.errors import KingbusError
from kingbus.inputs.addresses import Address
from kingbus.procedures.member import Member
from kingbus.procedures.promotion import old_source, statements, steps
from kingbus.procedures.promotion.loop import Loop, NotReadyError, TimeIsOverError
from kingbus.procedures.promotion.next_source import SOURCE_REFUSED, Request
from kingbus.procedures.promotion.observations import (
    USER_PREFIX,
    Old,
    PromotionError,
    Reach,
    Readiness,
    RelayState,
    ServerState,
)
from kingbus.procedures.promotion.old_source import OldSource
from kingbus.procedures.promotion.relay import Relay
from kingbus.procedures.promotion.server import Server
from kingbus.procedures.promotion.steps import Kind, Scene, Step
from kingbus.security.secrets import Secret
from kingbus.servers.errors import ServerLostError, ServerRefusedError
from kingbus.servers.replica_status import ReplicaStatus

ANSWER_SECONDS_MAX: Final = 10.0
STARVED_SECONDS: Final = 2.0
"""It doubles with each new attachment, because a large event shows no progress while it arrives."""
FINISH_SECONDS: Final = 30.0
"""Granted after the change, however little of the time is left: nobody can write until the end."""
SEAL_SECONDS_MAX: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class PromotionOptions:
    """`listeners` are where the candidate reaches the relay, by default the members' own addresses.
    `attach` attaches it instead of a temporary user.
    """

    request: Request
    user: str
    password: Secret
    seconds: float
    listeners: Sequence[Address] = ()
    attach: Callable[[], None] | None = None


class Promotion:
    """One run. All methods block. `report` receives a line for each step."""

    def __init__(
        self, member: Member, options: PromotionOptions, report: Callable[[str], None]
    ) -> None:
        self.notes: list[str] = []
        """What is left for the operator to do."""
        self._member = member
        self._options = options
        self._report = report
        self._to = options.request.to
        self._relay = Relay(member, options.request)
        self._new = self._server(self._to, ANSWER_SECONDS_MAX, ANSWER_SECONDS_MAX)
        self._olds: dict[str, OldSource] = {}
        """By address: the relay's former source, and the candidate's upstreams."""
        self._former = ""
        self._upstreams: list[str] = []
        self._scene: Scene | None = None
        self._done: set[tuple[Kind, str]] = set()
        self._undo: list[str] = []
        """The statements that bring the candidate back to how it was."""
        self._may_be_changed = False
        self._has_changed = False
        self._was_refused = False
        self._has_switched_on = False
        self._attachments = 0
        self._needs_tls = False
        self._created = ""
        """The temporary user."""
        self._progress: object = None
        self._origin: str | None = None
        self._loop = Loop(member, options.seconds, report)
        self._progress_at = time.monotonic()
        self._late_at = self._progress_at + options.seconds / 2

    def run(self) -> None:
        """Raises KingbusErrors; then `notes` say in which state the servers are."""
        try:
            self._take_turns()
        except (KingbusError, KeyboardInterrupt):
            self._switch_off()
            self.notes = self._notes_after_failure()
            raise
        finally:
            self._new.close()
            for old in self._olds.values():
                old.close()

    def _take_turns(self) -> None:
        try:
            self._loop.run(self._turn)
        except TimeIsOverError as error:
            kind = PromotionError if self._may_be_changed else NotReadyError
            hint = "the same command continues from here"
            raise kind(f"the time is over: {error}", hint=hint) from error

    def _turn(self) -> str | None:
        """Take one step. Returns what to wait for, if anything; None at the end."""
        try:
            scene = self._scene = self._observe()
            step = steps.next_step(scene)
            if step.kind is Kind.DONE:
                self._finish(scene)
                return None
            return step.why if step.kind is Kind.WAIT else self._take(step, scene)
        except ServerLostError as error:
            if self._scene is None:
                raise
            return str(error)

    # -- observing --------------------------------------------------------------------------

    def _server(self, address: str, login_seconds: float, seconds: float) -> Server:
        return Server(
            address,
            user=self._options.user,
            password=self._options.password,
            login_seconds=login_seconds,
            seconds=seconds,
        )

    def _observe(self) -> Scene:
        relay, new = self._relay.state(), self._new.state()
        if self._scene is None:
            self._origin = self._new.read_only_origin(new.dialect)
            self._upstreams = [link.address for link in steps.upstream_links(relay, new)]
        if relay.is_changed:
            self._note_change()
        self._begin_observing_old(relay)
        verdict = self._verdict(relay, new)
        old = self._observe_old(self._former, new)
        upstreams = [self._observe_old(e, new) for e in self._upstreams if e != self._former]
        now = time.monotonic()
        progress = (new.executed, [(link.read_until, link.applied_until) for link in new.links])
        if progress != self._progress or not verdict.missing:
            self._progress, self._progress_at = progress, now
        return Scene(
            relay=relay,
            verdict=verdict,
            old=old,
            new=new,
            upstreams=tuple(upstreams),
            accepts_loss=self._options.request.accept_loss,
            done=frozenset(self._done),
            is_starved=now - self._progress_at > STARVED_SECONDS * 2**self._attachments,
            is_late=now >= self._late_at,
        )

    def _verdict(self, relay: RelayState, new: ServerState) -> Readiness:
        """The relay compares transactions for each verdict, and again for the change. So after the
        first one it is only asked while something is amiss.
        """
        is_amiss = relay.status == "error" if relay.is_changed else self._was_refused
        if self._scene is None or is_amiss or steps.beyond(new, relay.executed, new.executed):
            return self._relay.verdict(with_old_source=self._was_refused and not relay.is_changed)
        return Readiness(verdict="ready")

    def _begin_observing_old(self, relay: RelayState) -> None:
        if self._former and not relay.is_changed and relay.former != self._former:
            self._former = ""
            raise PromotionError(
                f"the relay has changed to {relay.former} meanwhile", hint="kingbus source status"
            )
        self._former = self._former or relay.former
        for address in filter(None, (self._former, *self._upstreams)):
            if address not in self._olds:
                self._olds[address] = OldSource(
                    self._server(address, old_source.LOGIN_SECONDS, old_source.ANSWER_SECONDS),
                    uuid=relay.former_uuid if address == relay.former else "",
                    is_heard=partial(self._relay.hears, address),
                    report=self._report,
                )
            self._olds[address].begin_observing()

    def _observe_old(self, address: str, new: ServerState) -> Old:
        if not address:
            return Old(reach=Reach.GONE)
        old = self._olds[address].observe(candidate=new.uuid)
        before = () if self._scene is None else (self._scene.old, *self._scene.upstreams)
        if old.why and (address, old.reach) not in {(e.address, e.reach) for e in before}:
            self._report(f"the old source cannot be asked: {old.why}")
        return old

    def _note_change(self) -> None:
        if not self._has_changed:
            self._has_changed = self._may_be_changed = True
            self._loop.grant(FINISH_SECONDS)

    # -- steps ------------------------------------------------------------------------------

    def _take(self, step: Step, scene: Scene) -> str:
        """Returns what to wait for if the step has failed."""
        names = [link.name for link in step.links] or [step.old.address if step.old else ""]
        marks = {(step.kind, name) for name in names}
        if marks <= self._done:
            # So that steps which do not have their effect end with the time, too.
            self._loop.wait(f"the step {step.kind.name.lower()} has to be repeated")
        why = self._perform(step, scene)
        if not why:
            self._done |= marks
            self._progress_at = time.monotonic()
            self._loop.note_step()
        return why

    def _perform(self, step: Step, scene: Scene) -> str:
        new, to = scene.new, self._to
        match step.kind:
            case Kind.FENCE | Kind.EXPEL:
                return self._stop_old_source(step)
            case Kind.CHANGE:
                return self._change()
            case Kind.INSTALL:
                self._install(new)
            case Kind.APPLY:
                self._run(statements.applying(new, step.links[0]), f"{to} applies its relay log")
            case Kind.START:
                self._run(statements.starting(new, step.links[0]), f"started replication at {to}")
            case Kind.ATTACH:
                self._attach(new, step.links)
            case Kind.RELEASE:
                message = f"switched semi-sync off at {to}, whose applier waited for it"
                self._run(statements.switching_off(new), message)
            case Kind.CUT:
                message = f"{to} receives nothing more from the old source"
                self._run(statements.cutting(new.dialect, step.links), message)
            case Kind.SEMI_SYNC:
                self._switch_on(scene)
            case Kind.DETACH:
                self._detach(new, step.links)
            case _:
                self._run(statements.opening(new), f"{to} is writable")
                self.notes += _after_restart(new, self._origin)
        return ""

    def _run(self, each: Iterable[str] | statements.Undoable, message: str) -> None:
        # STOP REPLICA waits for the transaction that is being applied.
        seconds = max(ANSWER_SECONDS_MAX, self._loop.seconds_left)
        for statement in each:
            # Noted first, because a statement without an answer may have had its effect.
            undo = each[statement] if isinstance(each, dict) else []
            self._undo[:0] = undo
            try:
                self._new.ask(statement, seconds=seconds)
            except ServerRefusedError:
                del self._undo[: len(undo)]
                raise
        self._report(message)

    def _stop_old_source(self, step: Step) -> str:
        old = step.old
        assert old is not None, "the step names it"
        assert old.state is not None, "it has answered"
        if step.kind is Kind.EXPEL:
            self._olds[old.address].expel()
            self._report(f"ended the sessions that still wrote at {old.address}")
        elif self._olds[old.address].fence(old.state):
            self._report(f"{old.address} is read-only")
        else:
            return f"statements at {old.address} hold up read_only; see SHOW PROCESSLIST there"
        return ""

    def _install(self, new: ServerState) -> None:
        try:
            self._run(statements.installing(new), f"installed the semi-sync plugin at {self._to}")
        finally:
            if statements.is_sealed(new):
                # A long statement of the applier holds this up; `read_only` is on all the same.
                self._new.ask(f"SET SESSION lock_wait_timeout = {SEAL_SECONDS_MAX}")
                self._new.attempt("SET GLOBAL super_read_only = ON")

    def _attach(self, new: ServerState, links: Sequence[ReplicaStatus]) -> None:
        turn = self._attachments
        if self._options.attach is not None and not turn:
            self._attachments += 1
            self._options.attach()
            return
        nodes = self._options.listeners or self._relay.listeners()
        if not nodes:
            raise PromotionError(
                f"{self._to} lacks transactions of the relay, and no member listens for replicas",
                hint="kingbus server start on one of them",
            )
        name = statements.channel_for(new)
        if any(link.name == name and link not in links for link in new.links):
            raise PromotionError(
                f"{self._to} lacks transactions of the relay, and its only channel leads elsewhere",
                hint="attach it with `kingbus replica sql`, and repeat the command",
            )
        if not (nodes := [node for node in nodes if statements.can_attach(new, node)]):
            why = "".join(f": {link.receive_error}" for link in links if link.receive_error)
            raise PromotionError(
                f"{self._to} lacks transactions, and its channel to the relay gets none{why}",
                hint="repair that channel with `kingbus replica sql`, and repeat the command",
            )
        user, node = f"{USER_PREFIX}{new.server_id}", nodes[turn % len(nodes)]
        password, self._created = self._relay.create_user(user), user
        self._attachments += 1
        self._needs_tls |= any(link.lacks_tls for link in links)
        self._run(
            statements.attaching(
                new, links, node, user=user, password=password, tls=self._needs_tls
            ),
            f"attached {self._to} to the relay at {node}, as {user}",
        )

    def _switch_on(self, scene: Scene) -> None:
        new, required = scene.new, steps.required_semi_sync(scene)
        assert new.semi_sync is not None, "the plugin is installed"
        assert required is not None, "the step is due"
        settings = statements.fitting(
            required, new.semi_sync, is_pulled_from=scene.relay.is_changed
        )
        self._has_switched_on |= not new.semi_sync.is_enabled
        now = {**new.semi_sync.settings, **settings}
        self._run(
            statements.switching_on(new, settings),
            f"semi-sync is on at {self._to}: {now.get('wait_point')}, timeout {now['timeout']} ms",
        )
        if not required:
            self.notes.append(
                f"the old source's semi-sync settings are unknown, so {self._to} keeps its own"
            )
        self.notes += [
            f"{new.semi_sync.variable(name)} is {value} at {self._to} and was "
            f"{required[name]} at the old source: raise it once more semi-sync replicas are "
            "attached"
            for name, value in settings.items()
            if value != required[name]
        ]
        if not new.dialect.can_persist:
            self.notes.append(f"put the semi-sync settings into the configuration of {self._to}")

    def _change(self) -> str:
        was_unsure, self._may_be_changed = self._may_be_changed, True
        try:
            self._options.request.change(self._member.api, is_repeatable=True)
        except AdminApiError as error:
            if not error.status or error.status > SOURCE_REFUSED:
                raise
            self._may_be_changed = was_unsure
            if error.status != SOURCE_REFUSED:
                raise
            self._was_refused = True
            return error.explain()  # the next poll shows whether that is final
        self._note_change()
        self._report(f"the relay's source is {self._to}")
        return ""

    def _detach(self, new: ServerState, links: Sequence[ReplicaStatus]) -> None:
        names = [link.name for link in links]
        self._run(statements.detaching(new.dialect, names), f"detached {self._to}")
        if new.dialect.has_source_lists:
            for name in names:
                self._new.attempt(statements.unlisting(name, self._relay.group_name))
        if any(link.filters for link in links):
            self.notes.append(f"{self._to} had replication filters, so it may lack tables")

    # -- the end ----------------------------------------------------------------------------

    def _finish(self, scene: Scene) -> None:
        user = f"{USER_PREFIX}{scene.new.server_id}"
        if self._relay.drop_user(user):
            self._report(f"dropped the relay's user {user}")
        self.notes += [
            f"{self._to} still replicates from {link.address}, which is not a source of the relay"
            for link in steps.other_links(scene)
        ]
        for old in (scene.old, *scene.upstreams):
            self.notes += _of_old_source(scene, old)

    def _switch_off(self) -> None:
        """After a failure: with semi-sync on, the candidate would not go on as a replica."""
        if self._scene is None or self._may_be_changed or not self._has_switched_on:
            return
        off = statements.switching_off(self._scene.new)
        try:
            self._new.close()  # an interrupt may have left it in the middle of a statement
            self._new.perform(off)
        except KingbusError:
            self._undo[:0] = off
        else:
            self._report(f"switched semi-sync off again at {self._to}")

    def _notes_after_failure(self) -> list[str]:
        """After a failure: the state of the servers, and the way back."""
        # A source of the relay that still follows its own primary can go back to that.
        can_return = self._scene is not None and any(
            link.address in self._upstreams for link in self._scene.new.links
        )
        if self._may_be_changed and not can_return:
            changed = f"the relay {'has' if self._has_changed else 'may have'} changed"
            return [f"{changed} to {self._to}: keep the old source read-only, and repeat this"]
        if self._scene is None:
            return []
        notes = []
        replaced = [self._scene.old] if self._former and not self._may_be_changed else []
        for old in (*replaced, *self._scene.upstreams):
            if old.state is None:
                continue
            state = (
                self._olds[old.address].observe(candidate=self._scene.new.uuid).state or old.state
            )
            what = "is still the source" if old in replaced else f"is the source of {self._to}"
            if state.guards:
                undo = "; ".join(statements.opening(state))
                notes.append(
                    f"{old.address} {what}, but read-only; to undo that, run there: {undo}"
                )
            else:
                notes.append(f"{old.address} {what}, and is writable")
        if self._undo:
            undo = "; ".join(dict.fromkeys(self._undo))
            notes.append(f"to undo the changes at {self._to}, run there: {undo}")
        if self._created and self._scene.new.has_one_channel:
            notes.append(f"then give {self._to} its source again: its only channel was replaced")
        if self._created:
            notes.append(f"unless you repeat the command: kingbus user drop {self._created}")
        return notes


def _after_restart(new: ServerState, origin: str | None) -> list[str]:
    """A persisted value takes precedence over the configuration."""
    if origin is None and new.persisted and new.persisted >= new.guards - {"read_only"}:
        return []
    if origin is None:
        return [f"if the configuration of {new.address} sets read_only, a restart brings it back"]
    return [f"a restart makes {new.address} read-only again: remove read_only from {origin}"]


def _of_old_source(scene: Scene, old: Old) -> list[str]:
    state = old.state
    if old.reach is Reach.GONE:
        return []
    if state is None:
        # A repeated command no longer knows the server that the candidate was detached from.
        then = "repeat this command" if old is scene.old else "set read_only there"
        advice = f"keep applications away from it, and {then} when it is back"
        return [f"{old.address} was not made read-only: {advice}"]
    notes = []
    had = scene.relay.executed.union(scene.new.executed)
    if not state.links and (left := steps.beyond(state, state.executed, had)):
        notes.append(f"{old.address} has transactions that the relay lacks: {steps.short(left)}")
    if state.dialect.is_mariadb and "tx_read_only" not in state.guards:
        notes.append(f"read_only does not stop administrators at {old.address}")
    needed = ["SET GLOBAL tx_read_only = OFF"] if "tx_read_only" in state.guards else []
    if state.semi_sync is not None and state.semi_sync.is_enabled:
        needed += statements.switching_off(state)
    if needed:
        notes.append(f"before {old.address} becomes a replica, run there: {'; '.join(needed)}")
    return notes
