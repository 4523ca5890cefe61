"""What all commands print."""

from pathlib import Path

import pytest

from kingbus.admin.api.client import AdminApiError
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.logins import ClusterIdentity
from kingbus.cli.common.output import print_stderr, print_stdout, show_fields


def test_terminal_control_characters_in_remote_text_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    """They are shown; text in any language stays as it is."""
    print_stdout("a\x1b[2J\x9b1m\tb\u3000c")
    show_fields({"host": "\x1b]0;x\x07"})
    print_stderr("the source says: \x1b[2J\nno")
    printed = capsys.readouterr()
    assert printed.out == "a\\x1b[2J\\x9b1m\tb\u3000c\nhost  \\x1b]0;x\\x07\n"
    assert printed.err == "the source says: \\x1b[2J no\n"


def test_token_is_not_sent_to_an_http_url_announced_over_https(tmp_path: Path) -> None:
    """To a member that a node named over TLS; without a token, or over TLS, that one is asked."""
    token = tmp_path / "token"
    token.write_text("a-token")
    token.chmod(0o600)
    via, announcer = (
        "https://n1.invalid",
        ClusterIdentity(),
    )
    with pytest.raises(AdminApiError, match="would receive the token unencrypted"):
        create_admin_client("http://n2.invalid", token, via=via, announcer=announcer)
    for url, file in (("http://n2.invalid", None), ("https://n2.invalid", token)):
        with create_admin_client(url, file, via=via, announcer=announcer) as api:
            assert api.url == url
