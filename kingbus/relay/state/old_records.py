"""Reads stored records that lack a code or a field, because an earlier release wrote them.

The sentences in those records can no longer change, so matching them is safe. All other modules must use only codes,
so that rewording a message cannot change a decision.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from kingbus.base.inputs.portable_json import portable
from kingbus.base.problems import ProblemCode

_CODE_BY_WARNING_PATTERN: Final = {
    r"^the disk is full": ProblemCode.DISK_FULL,
    r"^the disk stalls": ProblemCode.DISK_STALLS,
    r"less than the reserve of": ProblemCode.DISK_SMALL,
    r"^reserve-data-size is used up": ProblemCode.RESERVE_FULL,
    r"reserve-data-size .*\) is less than": ProblemCode.RESERVE_SMALL,
    r"^certificate \(\w+\): .* is still used": ProblemCode.CERTIFICATE_UNUSABLE,
    r"^certificate \(\w+\): .* expired": ProblemCode.CERTIFICATE_EXPIRED,
    r"^certificate \(\w+\): .* expires |logged in with .*certificate": ProblemCode.CERTIFICATE_EXPIRES,
    r"^certificate \(\w+\): ": ProblemCode.CERTIFICATE_UNUSABLE,
    r"^its clock is \d+ s ": ProblemCode.CLOCK_DIFFERS,
    r"^the archive is not written": ProblemCode.ARCHIVE_BEHIND,
    r"^replicas cannot log in": ProblemCode.REPLICAS_LOGIN,
    r"^the cluster has had no redundancy": ProblemCode.NO_REDUNDANCY,
    r"replicas were refused": ProblemCode.REPLICAS_REFUSED,
}
_DIVERGENCE_KIND_BY_PATTERN: Final = {
    r"has written transactions without GTIDs": "without-gtids",
    r"has written other transactions in place of some": "passed",
    r"has empty transactions in place of some": "emptied",
    r"has other transactions than the relay received": "replaced",
}


def _match_code_for_text(patterns: Mapping[str, str], text: str, otherwise: str) -> str:
    return next((code for pattern, code in patterns.items() if re.search(pattern, text)), otherwise)


def derive_journal_warning_code(subject: str, text: str) -> str:
    """Return the problem code for a warning in the cluster's event journal that an older version recorded only as text.
    The text begins with the member name `subject`. An unrecognized text gets the generic warning code.
    """
    return _match_code_for_text(_CODE_BY_WARNING_PATTERN, text.removeprefix(f"{subject}: "), ProblemCode.MEMBER_WARNS)


def derive_divergence_kind(reason: str) -> str:
    """Return how a database server's binlog history differs from the relay's, by matching the message `reason`.

    This is needed for HistoryDiffers records that older versions wrote without a `kind` field.
    """
    return _match_code_for_text(_DIVERGENCE_KIND_BY_PATTERN, reason, "lost")


def does_journal_text_name(text: str, replica: str) -> bool:
    """Tell whether a stored warning about several replicas names `replica`. The journal has no field for the names."""
    return bool(re.search(rf" {re.escape(replica)}(?![\w.-])", text))


def is_marked_as_connector(replica: Mapping[str, Any]) -> bool:
    # Only connectors are stored under such a name, also by older members.
    return bool(replica.get("is_connector") or replica["uuid"].startswith("server id "))


def read_stored(text: str) -> Any:
    """Parse JSON that was stored earlier, replacing values that other JSON parsers reject, such as NaN, by strings.
    Older kingbus versions could store such values. Text that is not JSON is returned unchanged.
    """
    try:
        return portable(json.loads(text))
    except ValueError, RecursionError:
        return text
