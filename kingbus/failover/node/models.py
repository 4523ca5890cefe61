"""The bodies that several modules of failover take."""

import re
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field

from kingbus.admin.api.schema import Body, HostPort, OfChannel

# The maximum number of MySQL scheduled events (CREATE EVENT) that are saved for a failover. The list is limited because
# it is written to the Raft log again with every change of the source.
EVENTS_MAX = 2000


class BeginPromotion(OfChannel):
    """A request to record that the replica `candidate` is being promoted to source.

    `replaces` is the current source as the sender has seen it, and `is_lost` means that this source does not answer the
    sender. `had_semi_sync` means that semi-sync is already enabled on the candidate. `abandons` is the id of an earlier
    promotion to give up, because its server could not be made writable after the relay had switched to it.
    """

    candidate: HostPort
    replaces: Annotated[str, Field(max_length=300)]
    by_guard: bool = False
    is_lost: bool = False
    had_semi_sync: bool = False
    abandons: int = 0


class FencedServer(Body):
    """The settings of a database server before a promotion makes it read-only, saved so that they can be restored.
    `persisted` is the value of super_read_only from SET PERSIST, if any.
    """

    address: HostPort
    were_on: Annotated[
        list[Literal["read_only", "super_read_only", "tx_read_only", "transaction_read_only", "event_scheduler"]],
        Field(max_length=5),
    ] = []
    persisted: Annotated[str, Field(pattern="^(ON|OFF|)$")] = ""


class ScheduledEvent(Body):
    database: Annotated[str, Field(max_length=64)]
    name: Annotated[str, Field(max_length=64)]


class Schedule(Body):
    """Whether the MySQL event scheduler is running on the source server, and which scheduled events (CREATE EVENT) are
    enabled there.
    """

    is_on: bool
    events: Annotated[list[ScheduledEvent], Field(max_length=EVENTS_MAX)]


class AdvancePromotion(OfChannel):
    """A request to record that the promotion of a replica to source has reached `state`. `fenced` and `schedule` save
    the old source's read-only settings and scheduled events.
    """

    id: Annotated[int, Field(ge=1)]
    state: Literal["begun", "switched", "done", "calling-off", "called-off"]
    fenced: FencedServer | None = None
    schedule: Schedule | None = None


class GuardReport(OfChannel):
    """The periodic report of a guard: the `candidate` that it would promote in place of `source`, or the `obstacle`
    that prevents a failover.
    """

    name: Annotated[str, Field(min_length=1, max_length=300)]
    source: Annotated[str, Field(max_length=300)] = ""
    candidate: Annotated[str, Field(max_length=300)] = ""
    obstacle: Annotated[str, Field(max_length=4000)] = ""
    obstacle_kind: Annotated[str, Field(max_length=100)] = ""
    """A code for `obstacle`."""
    obstacle_seconds: Annotated[int, Field(ge=0, lt=10**10)] = 0
    obstacle_cause: Annotated[str, Field(max_length=4000)] = ""
    secrets_revision: Annotated[int, Field(ge=0, lt=10**18)] = 0
    """The revision in the guard's password and token files."""
    is_leaving: bool = False
    facts: Annotated[dict[str, dict[str, Any] | None], Field(max_length=256)] = {}
    """The state that the guard has just read from each database server, by address, or null for a server that did not
    answer.
    """


class NameInstance(OfChannel):
    """A request that names, by address, one of the database servers that the cluster tracks for failover."""

    address: HostPort


class ApproveInstance(NameInstance):
    """A request to allow the guards to log in to the database server at this address, even if the cluster does not
    track that server yet.
    """


def _validate_tls_option_name(name: str) -> str:
    # Check the option's name strictly, because it becomes part of an SQL statement.
    if not re.fullmatch(r"(SSL|TLS)[A-Z_]{0,40}", name):
        raise ValueError("must be the name of a TLS option, such as SSL_CA")
    return name


_TlsOption = Annotated[str, AfterValidator(_validate_tls_option_name)]
_TlsValue = Annotated[str, Field(max_length=512)]


ServerIdentity = Annotated[str, Field(pattern=r"^[0-9a-z-]{1,100}$")]
ReasonText = Annotated[str, Field(max_length=4000)]


class EditInstance(NameInstance):
    """A request to change the cluster's record of a database server. Omitted fields keep their values.

    With `if_role`, the change is made only if the server currently has that role. `inherits` is sent after the server
    was cloned from a donor whose rows may differ from the source's, and gives the reason.
    """

    identity: ServerIdentity | None = None
    role: Literal["replica", "seeding"] | None = None
    may_promote: bool | None = None
    tls: Annotated[dict[_TlsOption, _TlsValue], Field(max_length=16)] | None = None
    started: Annotated[int, Field(ge=0, lt=1 << 63)] | None = None
    is_wiped: bool | None = None
    held: Annotated[str, Field(max_length=4000)] | None = None
    awaits_opening: bool | None = None
    priority: Annotated[int, Field(ge=0, le=100)] | None = None
    if_role: Annotated[str, Field(max_length=20)] = ""
    inherits: ReasonText = ""


class ExplainChoice(OfChannel):
    """A report from the guard that explains why it promotes the replica `candidate` to source, and why it rejected each
    other server.
    """

    candidate: Annotated[str, Field(max_length=300)]
    replaces: Annotated[str, Field(max_length=300)]
    reasons: Annotated[list[Annotated[str, Field(max_length=400)]], Field(max_length=18)]


class Rewound(OfChannel):
    """A report that transactions which never reached the relay were undone on a former source, so that it can become a
    replica. `file` holds a copy of these transactions.
    """

    address: HostPort
    transactions: Annotated[int, Field(ge=1, lt=1 << 63)]
    gtids: Annotated[str, Field(max_length=300)]
    file: Annotated[str, Field(max_length=300)]


class ForgetCandidate(OfChannel):
    """A request to remove an address from the list of servers that the relay may use as its replication source."""

    mysql_addr: HostPort
