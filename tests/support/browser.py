"""A page in a real Chromium without a window, driven through its DevTools protocol.

Commands and answers are JSON, each ended by a zero byte, on two pipes.
"""

import base64
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from tests.support import installations
from tests.support.processes import kill
from tests.support.waiting import wait_for

_OPTIONS = (
    "--headless",
    "--disable-gpu",
    "--disable-lcd-text",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-pipe",
)
_KEYS = {"Tab": 9, "Enter": 13, "Escape": 27}
_LEFT = frozenset(
    (
        "Cannot find context with specified id",
        "Execution context was destroyed.",
        "Inspected target navigated or closed",
    )
)


class PageLeftError(AssertionError):
    """The page was reloaded, or left, before it could answer."""


class Page:
    """One open page."""

    def __init__(self, commands: BinaryIO, answers: BinaryIO) -> None:
        self._commands = commands
        self._answers = answers
        self._number = 0
        self._session = ""
        target = self._ask("Target.createTarget", url="about:blank")["targetId"]
        attached = self._ask("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]

    def _ask(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._number += 1
        command = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            command["sessionId"] = self._session
        self._commands.write(json.dumps(command).encode() + b"\0")
        self._commands.flush()
        while True:
            answer = json.loads(self._read())
            if answer.get("id") == self._number:
                if answer.get("error", {}).get("message") in _LEFT:
                    raise PageLeftError(answer["error"])
                assert "error" not in answer, (method, answer["error"])
                return dict(answer["result"])

    def _read(self) -> bytes:
        data = bytearray()
        while not data.endswith(b"\0"):
            byte = self._answers.read(1)
            assert byte, "the browser has ended"
            data += byte
        return bytes(data[:-1])

    def open(self, url: str) -> None:
        """Go to a page."""
        assert "errorText" not in (answer := self._ask("Page.navigate", url=url)), answer

    def accept_certificates(self) -> None:
        """Do not warn of a cluster's own certificate authority."""
        self._ask("Security.setIgnoreCertificateErrors", ignore=True)

    def run(self, script: str) -> Any:
        """The value of an expression; promises are waited for."""
        answer = self._ask("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def look(self, script: str) -> Any:
        """The value of an expression that changes nothing; None while the page is reloaded."""
        try:
            return self.run(script)
        except PageLeftError:
            return None

    def text(self) -> str:
        """What is seen."""
        return self.look("document.body?.innerText") or ""

    def see(self, *words: str, seconds: float = 30.0) -> None:
        """Wait until all these are seen."""
        wait_for(
            lambda: all(word in self.text() for word in words),
            what=f"{words} on the page",
            seconds=seconds,
            explain=self.text,
        )

    def see_fault(self, *words: str) -> None:
        """Like `see`, right after a fault; prints how long it took, which `pytest -rP` shows."""
        began = time.monotonic()
        self.see(*words)
        sys.stdout.write(f"on the page after {time.monotonic() - began:.1f} s: {words[-1]}\n")

    def click(self, label: str, *, within: str = "body") -> None:
        """Click this button or summary, once a user could: not behind an open dialog."""
        script = f"""{{
            const front = document.querySelector(":modal") ?? document;
            const selector = {json.dumps(within)} + " :is(button:enabled, summary)";
            const button = [...front.querySelectorAll(selector)]
                .find((each) => each.innerText === {json.dumps(label)} && each.offsetParent);
            button?.click();
            Boolean(button);
        }}"""
        wait_for(lambda: self.look(script), what=f"the button {label}", explain=self.text)

    def hold(self, path: str) -> None:
        """Keep the next request for this path waiting for `held.answer()` or `held.fail(error)`."""
        self.run(f"""{{
            const real = fetch;
            fetch = (url, options) => {{
                if (!String(url).includes({json.dumps(path)})) return real(url, options);
                fetch = real;
                return new Promise((done, fail) => {{
                    const answer = () => done({{ ok: true, json: () => ({{}}) }});
                    window.held = {{ answer, fail }};
                }});
            }};
        }}""")

    def fill(self, selector: str, text: str) -> None:
        """Type into a field."""
        self.run(f"document.querySelector({json.dumps(selector)}).focus()")
        self._ask("Input.insertText", text=text)

    def press(self, key: str) -> None:
        """A key that types nothing, as its name in events: Tab, Enter, Escape."""
        event = {"key": key, "code": key, "windowsVirtualKeyCode": _KEYS[key]}
        text = {"text": "\r"} if key == "Enter" else {}
        self._ask("Input.dispatchKeyEvent", type="keyDown", **event, **text)
        self._ask("Input.dispatchKeyEvent", type="keyUp", **event)

    def resize(self, width: int, height: int) -> None:
        """As on a screen of this size."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": True}
        self._ask("Emulation.setDeviceMetricsOverride", **size)

    def prefer(self, scheme: str) -> None:
        """As on a system that is set to `light` or `dark`."""
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self._ask("Emulation.setEmulatedMedia", features=[feature])

    def screenshot(self) -> bytes:
        """The screen as a PNG file."""
        return base64.b64decode(self._ask("Page.captureScreenshot")["data"])


@contextmanager
def opened_page(directory: Path, *, prefix: Sequence[str] = ()) -> Iterator[Page]:
    """An empty page of a browser of its own, with its profile in `directory`. `prefix` runs it elsewhere."""
    command = installations.chromium()
    to_browser, commands = os.pipe()
    answers, from_browser = os.pipe()
    options = [*_OPTIONS, f"--user-data-dir={directory}"]
    # The sandbox refuses root, and its setuid helper works only when it is installed.
    if os.geteuid() == 0 or Path(command[-1]).is_relative_to(installations.cache_directory()):
        options.append("--no-sandbox")
    redirected = f'exec "$@" 3<&{to_browser} 4>&{from_browser}'
    with (directory.parent / "browser.log").open("ab") as log:
        process = subprocess.Popen(
            ["bash", "-c", redirected, "bash", *prefix, *command, *options],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=(to_browser, from_browser),
        )
    os.close(to_browser)
    os.close(from_browser)
    with os.fdopen(commands, "wb") as writing, os.fdopen(answers, "rb") as reading:
        try:
            yield Page(writing, reading)
        finally:
            kill(process)
