"""Words the requests of the audit log for the status page's events. No I/O."""

from collections.abc import Mapping
from typing import Final

from kingbus.admin.common.audit import REQUEST_STARTED_AUDIT_TEXT, AuditData
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from kingbus.relay.accounts.roles import ADMIN_TOKEN_CALLER, ANONYMOUS_CALLER, CALLER_WITHOUT_AUTH, READ_TOKEN_CALLER

CHANGES: Final = {
    "join": "add/added a member",
    "POST /config/reload": "reload/reloaded the password files of {node}",
    "POST /members": "add/added a member",
    "PUT /members": "move/moved a member to another peer URL",
    "DELETE /members": "remove/removed a member",
    "POST /members/promote": "make/made a learner a voter",
    "POST /members/demote": "make/made a voter a learner",
    "PUT /site": "record/recorded a revision of the site's folder",
    "POST /members/replace": "replace/replaced a member",
    "POST /leader/transfer": "transfer/transferred leadership",
    "POST /tokens": "create/created a join token",
    "DELETE /tokens": "revoke/revoked a join token",
    "POST /cluster/key/rotate": "replace/replaced the cluster key",
    "POST /cluster/ca/rotate": "renew/renewed the certificates of all members",
    "POST /authority/certificates": "issue/issued a certificate for a client",
    "DELETE /authority/certificates": "revoke/revoked the certificates of a client",
    "POST /channels": "add/added a channel",
    "PUT /channels/users": "bind/bound a user to a channel",
    "DELETE /channels": "remove/removed a channel",
    "POST /users": "create/created a user",
    "PUT /users": "change/changed a user",
    "DELETE /users": "drop/dropped a user",
    "POST /backups": "register/registered a backup",
    "DELETE /backups": "remove/removed a backup from the list",
    "PUT /binlog/syncer/start": "start/started pulling from the source",
    "PUT /binlog/syncer/config": "store/stored the settings for the source",
    "PATCH /binlog/syncer/config": "change/changed the settings for the source",
    "PUT /binlog/syncer/stop": "stop/stopped pulling from the source",
    "PUT /binlog/syncer/failover": "switch/switched the relay to another source",
    "PUT /binlog/syncer/accept-gap": "accept/accepted a gap of purged transactions",
    "PUT /binlog/syncer/give-up": "give/gave up transactions that the new source lacks",
    "PUT /binlog/syncer/left-out": "record/recorded which transactions a recovery left out",
    "PUT /binlog/syncer/review": "record/recorded the review of the source",
    "DELETE /binlog/syncer/review": "accept/accepted what a promotion left undone",
    "DELETE /binlog/syncer/incident": "clear/cleared the warning about an INCIDENT event",
    "DELETE /binlog/syncer/guard/failures": "clear/cleared the failures of the guards",
    "PUT /binlog/syncer/maintenance": "pause/paused automatic failover",
    "DELETE /binlog/syncer/candidates": "remove/removed a server from the candidates",
    "PUT /binlog/syncer/reseeded": "declare/declared the rows of a suspect server complete",
    "PUT /binlog/syncer/password": "change/changed the password for the source",
    "PUT /instances/approval": "allow/allowed the guards to log in to a server",
    "PUT /instances/verification": "compare/compared the rows of two servers",
    "DELETE /instances": "remove/removed a database server from the list",
    "PUT /binlog/server/start": "start/started accepting replicas on {node}",
    "PUT /binlog/server/stop": "stop/stopped accepting replicas on {node}",
    "POST /binlog/purge": "purge/purged binlog files on all members",
    "DELETE /replicas": "stop/stopped keeping binlog files for a replica",
    "POST /recoveries": "start/started the recovery of a restored server",
    "DELETE /recoveries": "remove/removed a recovery",
}
"""The words for each action. They begin with the verb as `infinitive/past`."""

BOOKKEEPING: Final = {
    "GET /binlog/syncer/candidates": "compare the candidates for the next source",
    "POST /binlog/syncer/promotion": "begin a promotion",
    "PUT /binlog/syncer/promotion": "continue a promotion",
    "PUT /binlog/syncer/rewound": "report a rewind",
    "PUT /binlog/syncer/rejoined": "report that an old source has rejoined",
    "PUT /binlog/syncer/guard": "register a guard",
    "PUT /binlog/syncer/guard/failures": "report how a task of a guard has ended",
    "PUT /binlog/syncer/guard/hook": "report whether a guard has a hook",
    "PUT /binlog/syncer/unsafe": "report that commits are not safe",
    "PUT /instances": "change the record of a server",
    "PUT /instances/sighting": "report the settings of a server",
    "POST /events/undo": "report an undo",
    "POST /events/semi-sync-off": "report that semi-sync was switched off",
}
"""The actions that are shown only if refused. The journal tells what they mean for a database."""

_TARGET_FIELDS: Final = ("name", "to", "address", "mysql_addr", "mysql_addrs", "uuid", "id")
_NAMELESS_CALLERS: Final = {
    ADMIN_TOKEN_CALLER.name: "somebody with the admin token",
    READ_TOKEN_CALLER.name: "somebody with the read token",
    CALLER_WITHOUT_AUTH.name: "somebody",
    ANONYMOUS_CALLER.name: "somebody",
}


def is_refused(line: AuditData) -> bool:
    begun = {SELF_REMOVAL_AUDIT_TEXT, REQUEST_STARTED_AUDIT_TEXT}
    return not line.done and line.refusal not in begun


def describe_request(line: AuditData) -> str:
    """Return the sentence for an audited request, or "" if the request is no event."""
    body = line.body if isinstance(line.body, dict) else {}
    who = _NAMELESS_CALLERS.get(line.who, line.who)
    if line.who in _NAMELESS_CALLERS and line.address:
        who += f" at {line.address}"
    wish, deed = _choose_phrases(line, body)
    about = _describe_target(body)
    if is_refused(line):
        return f"{who} tried to {wish}{about}, which was refused: {line.refusal}"
    if not deed or line.refusal == REQUEST_STARTED_AUDIT_TEXT:
        return ""
    return f"{who} {deed}{about}" if line.done else f"{who} began to {wish}{about}"


def _choose_phrases(line: AuditData, body: Mapping[str, object]) -> tuple[str, str]:
    """Return a pair such as ("add a member", "added a member"). Bookkeeping has no second part."""
    words = _word_by_body(line.action, body) or CHANGES.get(line.action)
    if words is None:
        if line.action in BOOKKEEPING:
            return BOOKKEEPING[line.action], ""
        # This is an SQL statement, or a route of a newer version.
        return f"run {line.action}", f"ran {line.action}"
    verbs, _, rest = words.format(node=line.node).partition(" ")
    infinitive, past = verbs.split("/")
    return f"{infinitive} {rest}", "" if body.get("promotion") else f"{past} {rest}"


def _word_by_body(action: str, body: Mapping[str, object]) -> str:
    """Return the words for an action whose meaning depends on its body, or ""."""
    match action, body:
        case "PUT /binlog/syncer/maintenance", {"seconds": 0}:
            return "end/ended the pause of automatic failover"
        case "PUT /binlog/syncer/maintenance", {"seconds": int(seconds)} if 0 < seconds < 1 << 32:
            return f"{CHANGES[action]} for {format_duration_rounded_down(seconds)}"
        case "PUT /instances", {"priority": int(priority)}:
            return f"give/gave a server the priority {priority}"
        case "PUT /instances", {"role": "seeding"}:
            return "begin/began to copy the data to a server"
        case "PUT /instances", {"role": "replica", "may_promote": bool()} if "if_role" not in body:
            return "add/added a replica"
    return ""


def _describe_target(body: Mapping[str, object]) -> str:
    name: object = next((body[field] for field in _TARGET_FIELDS if body.get(field)), [])
    words = [str(each) for each in (name if isinstance(name, list) else [name])]
    words += [f"{field} {body[field]}" for field in ("user", "channel") if body.get(field)]
    return f" ({', '.join(words)})" if words else ""
