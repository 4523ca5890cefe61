"""The README's text, from which tests take the commands that they run."""

import re

from tests.support.installations import REPOSITORY
from tests.support.manual import block

TEXT = (REPOSITORY / "README.md").read_text()

SCRIPTS = block(TEXT, "See it work", "sh")
DEMO_LINES = block(TEXT, "See it work", "text")
ONE_NODE = block(TEXT, "Run one node", "sh")
FIVE_COMMANDS = block(TEXT, "Set it up for production", "sh")
(HAPROXY,) = re.findall(r"`(haproxy [^`]+)`", TEXT)
