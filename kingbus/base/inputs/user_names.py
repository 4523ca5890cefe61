"""Detects and masks passwords that users mistakenly type into a user name, in the form NAME:PASSWORD that token files
and URLs use.

User names are stored, logged and shown to anyone with read access, so such a password must be caught early.
"""

import re
from collections.abc import Iterable
from typing import Final

USER_CHARACTERS_MAX: Final = 32
USER_NAME_PATTERN: Final = rf"[A-Za-z0-9_.@-]{{1,{USER_CHARACTERS_MAX}}}"
PASSWORD_IN_NAME_MESSAGE: Final = "takes only a name, not NAME:PASSWORD: give the password separately"
"""The error message for a user name that was typed as NAME:PASSWORD. It is worded to follow the name of the option or
field.
"""

_USER_AT_IPV6_REGEX: Final = re.compile(r"""[^:]*@['"`]?[0-9a-f%_]*(:[0-9a-f%_.]*){2,7}(/\d+)?['"`]?""", re.IGNORECASE)


def name_contains_password(name: str, password: str | None) -> bool:
    """Return whether the user name `name` seems to have been typed as NAME:PASSWORD. `password` is the password that
    was given separately, if any.

    MySQL allows a colon in a user name, so such a name is accepted if it comes with a different password.
    """
    return ":" in name and (not password or name.endswith(f":{password}"))


def mask_password_in_name(name: str) -> str:
    """Return a user name with everything after its first colon replaced by `***`, in case it was typed as
    NAME:PASSWORD. A name of the form NAME@IPV6-ADDRESS is returned unchanged.
    """
    if ":" not in name or _USER_AT_IPV6_REGEX.fullmatch(name):
        return name
    return f"{name.partition(':')[0]}:***"


def mask_passwords_in_text(text: str, names: Iterable[str]) -> str:
    """Return `text`, such as an error message, with each of `names` that was typed as NAME:PASSWORD replaced by
    `NAME:***`.
    """
    for name in names:
        if mask_password_in_name(name) != name and not name.endswith(":"):
            text = text.replace(name, mask_password_in_name(name))
    return text
