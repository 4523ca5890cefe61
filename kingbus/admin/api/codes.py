"""The codes of the refusals on which a client or another member acts."""

from collections.abc import Mapping
from typing import Any, Final

ALREADY_SOURCE: Final = "already-source"
CATCHING_UP: Final = "catching-up"
NO_SUCH_OPERATION: Final = "no-such-operation"
NOT_PRIMARY: Final = "not-primary"
OTHER_PROMOTION: Final = "other-promotion"


def code_in(body: Mapping[str, Any]) -> str:
    """The code in the body of an error, also of one from a member that sends none."""
    from kingbus.health.released_texts import code_of_refusal  # slow to load, and seldom needed

    return str(body.get("code") or code_of_refusal(str(body.get("message", ""))))
