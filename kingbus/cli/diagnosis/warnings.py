"""The members' warnings, with cause and solution.

The patterns match the texts in `kingbus status`, also those of other versions. A warning without a
pattern becomes a finding with general advice.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from kingbus.admin.urgent import DISK_FULL, DISK_STALLS, NO_LOGIN, NO_REDUNDANCY, NOT_ARCHIVED
from kingbus.cli.diagnosis.finding import BROKEN, WARNING, Facts, Finding, measures_of
from kingbus.cli.glance import members_warnings
from kingbus.units import format_size


class _Known(NamedTuple):
    pattern: str
    severity: str
    code: str
    cause: str
    action: str


_RESERVE_FULL: Final = "reserve-data-size is used up"
_AT_START: Final = "less than the reserve of"
NO_ROOM: Final = f"{DISK_FULL}|{_RESERVE_FULL}"
"""Both stop the receiver."""
SYNCHRONIZE: Final = (
    "synchronize the clocks: `chronyc tracking` or `timedatectl` shows whether they are"
)
_CORRECT: Final = "correct the files: they are read without a restart"
_RESTART: Final = "then restart the members one at a time"

_BYTES: Final = re.compile(r"\((\d+)\)")

_KNOWN: Final = (
    _Known(
        DISK_FULL,
        BROKEN,
        "disk-full",
        "the file system of data-dir is full, so the member accepts nothing new; it serves what "
        "it has",
        "free some space there: the member then continues by itself. reserve-data-size must fit "
        "the disk",
    ),
    _Known(
        DISK_STALLS,
        BROKEN,
        "disk-stalls",
        "the member stores nothing new and cannot vote, so its replicas wait, and the loss of "
        "another member may stop the cluster",
        "look at that machine's disk: `iostat -x 1`, `dmesg`. The member continues by itself when "
        "the disk does; if it does not, replace the member",
    ),
    _Known(
        _RESERVE_FULL,
        BROKEN,
        "reserve-full",
        "the open file is never purged, and fills the reserve by itself",
        "a larger reserve-data-size on every member, then restart them one at a time. A smaller "
        "max_binlog_size at the source keeps it from happening again",
    ),
    _Known(
        r"reserve-data-size .*\) is less than",
        WARNING,
        "reserve-small",
        "only complete files are purged, never the open one; once that fills the reserve, the "
        "receiver stops",
        "a larger reserve-data-size on every member, or a smaller max_binlog_size at the source",
    ),
    _Known(
        r"certificate \(\w+\): .* is still used",
        WARNING,
        "certificate-unusable",
        "the files were changed but cannot be used",
        _CORRECT,
    ),
    _Known(
        r"certificate \(\w+\): .* expired",
        BROKEN,
        "certificate-expired",
        "clients that verify it refuse the connection",
        "put a new certificate and its key in the same files: they are read without a restart",
    ),
    _Known(
        r"certificate \(\w+\): .* expires ",
        WARNING,
        "certificate-expires",
        "from then on, clients that verify it refuse the connection",
        "put a new certificate and its key in the same files: they are read without a restart",
    ),
    _Known(
        r"certificate \(\w+\): ",
        WARNING,
        "certificate-unusable",
        "connections that need it are refused",
        _CORRECT,
    ),
    _Known(
        r"logged in with .*certificate",
        WARNING,
        "certificate-expires",
        "from then on, the member refuses the replica",
        "give the replica a new certificate, then `STOP REPLICA` and `START REPLICA` there",
    ),
    _Known(
        r"its clock is \d+ s ",
        WARNING,
        "clock-differs",
        "its clock or that of this node is wrong; certificates and the age of files depend on it",
        SYNCHRONIZE,
    ),
    _Known(
        NOT_ARCHIVED,
        WARNING,
        "archive-behind",
        "files may be purged before they are archived",
        "make the archive writable: missing files are then written automatically; `kingbus archive "
        "status` shows the progress",
    ),
    _Known(
        NO_LOGIN,
        BROKEN,
        "replicas-login",
        "their user, password or certificate is not accepted, or the user may not replicate; "
        "`kingbus audit` shows what was changed",
        "on each replica: `STOP REPLICA; CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = '...'; "
        "START REPLICA`. Or set the password that they have: `kingbus user set NAME "
        "--password-file FILE`",
    ),
    _Known(
        NO_REDUNDANCY,
        WARNING,
        "no-redundancy",
        "the recovery removed all other members; one more failure stops the cluster",
        "add members until three vote: `kingbus token create`, then `kingbus join` with an "
        "empty data-dir",
    ),
    _Known(
        r"replicas were refused",
        BROKEN,
        "replicas-refused",
        "a member takes as many clients as its limit of open files allows, and three quarters of "
        "them from one address",
        "a higher limit (LimitNOFILE of systemd, ulimit -n) and a restart, or more members; "
        "`kingbus server status` shows who is attached",
    ),
    _Known(
        r"is not encrypted: upgrade every member",
        WARNING,
        "not-encrypted",
        "an older version runs there",
        "upgrade these members, one at a time",
    ),
    _Known(
        r"an earlier version runs there",
        WARNING,
        "version-old",
        "its replicas are missing here",
        "upgrade this member",
    ),
    _Known(
        r"^auth\.insecure: ",
        WARNING,
        "member-warns",
        "",
        f"set auth.token-file or auth.accounts and remove auth.insecure, {_RESTART}",
    ),
    _Known(
        r"^admin-url: without auth",
        WARNING,
        "member-warns",
        "",
        f"set auth.token-file or auth.accounts, {_RESTART}",
    ),
    _Known(
        r"^events\.webhook: ",
        WARNING,
        "member-warns",
        "",
        "check the program at that URL, and events.token-file. The leader tries again at least "
        "once a minute; meanwhile `kingbus events` shows the events",
    ),
    _Known(
        r"no new cluster key yet",
        WARNING,
        "member-warns",
        "",
        "start these members, or remove those that are gone for good: `kingbus member remove NAME`",
    ),
)
_OTHER: Final = _Known(
    "",
    WARNING,
    "member-warns",
    "",
    "if the warning names a configuration key, correct it, run `kingbus config check FILE` and "
    "restart the member. Otherwise check the member's log",
)


def warned(facts: Facts) -> Iterator[Finding]:
    """One finding for each warning, with all members that have it."""
    for text, names in members_warnings(facts).items():
        if _AT_START in text and any(measures_of(facts)):
            continue  # `machines.room` has the present state
        known = next((each for each in _KNOWN if re.search(each.pattern, text)), _OTHER)
        yield Finding(
            severity=known.severity,
            code=known.code,
            subject=", ".join(names),
            problem=_BYTES.sub(lambda found: f"({format_size(int(found[1]))})", text),
            cause=known.cause,
            action=known.action,
        )
