"""Ways to write a statement that change nothing for a server, but mislead a careless reader."""

import random
from collections.abc import Callable

KEYWORDS = ("user", "role", "event", "view", "server", "tables", "temporary", "status", "offline")
"""Every server takes these for a table's name without quotes."""

_DECOY = "DROP USER u, it's a `decoy"


def _around_verb(form: str) -> Callable[[str], str]:
    def spell(statement: str) -> str:
        verb, _, rest = statement.strip().partition(" ")
        return f"{form.format(verb)} {rest}" if verb.isalpha() and rest else statement

    return spell


SPELLINGS = tuple(
    _around_verb(form)
    for form in (
        "{}",
        f"/* {_DECOY} */ {{}}",
        f"-- {_DECOY}\n{{}}",
        f"{{}} # {_DECOY}\n",
        "/*!50000 {} */",
        f"{{}} /* {'long ' * 400}*/",
    )
)


class Speller:
    """Draws spellings. It has its own generator, so a seed's other draws stay as they are."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(f"spelling {seed}")

    def spell(self, statement: str) -> str:
        return self.chance.choice(SPELLINGS)(statement)
