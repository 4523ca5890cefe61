"""Says which commands exist, where each is defined, and how `--help` lists them. It imports no command."""


class CommandLine:
    """What a feature's `register` adds to."""
