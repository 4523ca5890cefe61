"""Loads and validates the YAML configuration of a kingbus node.

`model` defines the keys, and `constraints` checks the rules that involve several keys. `exposure` says what a port
on the network needs. `loading` and `values` parse the file and its values. The error messages of `loading` and `flaws`
never reveal secrets.
`credentials` reads the password, token and certificate files that the configuration names.
`installed` has what the node shares with `setup install`, and `shared_keys` the keys on which members must agree.
"""

from kingbus.daemon.config.loading import load, parse, parse_text
from kingbus.daemon.config.model import (
    ArchiveSection,
    AuthSection,
    ChannelServerSection,
    Config,
    ServerSection,
    ServerTls,
    SourceSection,
    TlsOptions,
    TlsSection,
    UserSection,
    keys,
)

__all__ = [
    "ArchiveSection",
    "AuthSection",
    "ChannelServerSection",
    "Config",
    "ServerSection",
    "ServerTls",
    "SourceSection",
    "TlsOptions",
    "TlsSection",
    "UserSection",
    "keys",
    "load",
    "parse",
    "parse_text",
]
