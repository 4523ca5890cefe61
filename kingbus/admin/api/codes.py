"""Machine-readable codes in the admin API's error replies, which let clients and other nodes recognise an error without
parsing its message.
"""

from typing import Final

ALREADY_SOURCE: Final = "already-source"
CATCHING_UP: Final = "catching-up"
MEMBER_TOO_OLD: Final = "member-too-old"
NODE_DISPLACED: Final = "node-displaced"
NODE_UNREACHED: Final = "node-unreached"
NODE_WAITING: Final = "node-waiting"
NO_SUCH_OPERATION: Final = "no-such-operation"
NO_SUCH_ROUTE: Final = "no-such-route"
NOT_PRIMARY: Final = "not-primary"
OTHER_PROMOTION: Final = "other-promotion"
SEARCHING: Final = "searching"
SOURCE_BEHIND: Final = "source-behind"
UNKNOWN_FIELD: Final = "unknown-field"
WRONG_LOGIN: Final = "wrong-login"
