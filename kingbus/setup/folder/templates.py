"""Reads the files of conf/, and fills in those for HAProxy."""

import os
import re
import zlib
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from kingbus.base.files import path_exists
from kingbus.base.inputs.addresses import Address
from kingbus.setup.folder.site import PROXY_FILE, SetupError, Site

DEFAULT_PROXY_BIND = Address(host="127.0.0.1", port=3306)
PROXY_CHECK_PORT = 2727
_CHECK_HOST = r"127\.\d+\.\d+\.\d+"


def read_template(name: str) -> str:
    return find_template(name).read_text(encoding="utf-8")


def find_template(name: str) -> Path:
    """Find a file of conf/ in the checkout, or where a wheel put it. Raises SetupError."""
    root, installed = Path(__file__).resolve().parents[3], f"share/kingbus/conf/{name}"
    places = [root / "conf" / name] if path_exists(root / "pyproject.toml") else []
    places.append(root / installed)  # pip install --target
    with suppress(metadata.PackageNotFoundError):
        files = metadata.files("kingbus") or ()
        places += [Path(file.locate()) for file in files if file.match(installed)]
    for place in places:
        if os.access(place, os.R_OK):
            return place.resolve()
    raise SetupError(f"this installation lacks {installed}", hint="install kingbus again with pip")


def first_proxy_config(site: Site, ca: str, bind: Address | None) -> str:
    """Return the text of a new site's `kind.proxy_file`."""
    if site.kind.proxy_file == PROXY_FILE:
        return proxy_config(site, ca, bind or DEFAULT_PROXY_BIND)
    return with_proxy_bind(relay_proxy_config(site), bind) if bind else relay_proxy_config(site)


def proxy_config(site: Site, ca: str, bind: Address = DEFAULT_PROXY_BIND) -> str:
    """Return a configuration for HAProxy that needs no edit and no other file."""
    text = read_template("haproxy.cfg")
    text = _replace(
        text,
        r"# For HAProxy 2\.4 or later\..*",
        f"# For HAProxy 2.4 or later, on a machine whose port {bind.port} is free. It holds no secret.",
    )
    text = with_proxy_bind(text, bind)
    for name, addresses in (("SERVERS", site.servers), ("NODES", [node.metrics for node in site.nodes])):
        setting = f"  setenv KINGBUS_{name}"
        text = _replace(text, f"{setting} .*", f"{setting} {','.join(map(str, addresses))}")
    text = _replace(text, r"  server db\d\..*", *(f"  server {e} {e}" for e in site.servers))
    text = _replace(text, r"  server dns-db\d\..*", *(f"  server dns-{e} {e}" for e in site.servers))
    text = _replace(
        text,
        r"  # The nodes' `metrics-addr`.*",
        "  # The nodes' `metrics-addr`. Their authority is at the end of this file.",
        '  default-server ssl verify required ca-file "${.FILE}"',
    )
    nodes = [f"n{number} {node.metrics}" for number, node in enumerate(site.nodes, 1)]
    text = _replace(text, r"  server n\d .*", *(f"  server {each}" for each in nodes))
    text = _replace(text, r"  server dns-n\d .*", *(f"  server dns-{each}" for each in nodes))
    return (
        f"{text}\n# The nodes' authorities, which `kingbus setup update` keeps current.\n.if 0\n{ca.strip()}\n.endif\n"
    )


def relay_proxy_config(site: Site, earlier: str = "") -> str:
    """Return the proxy's file for connectors. An `earlier` one keeps all lines but its nodes."""
    patterns = {prefix: rf"  server {prefix}n\d+ .*" for prefix in ("", "dns-")}
    text = earlier if all(re.search(f"(?m)^{e}\n", earlier) for e in patterns.values()) else read_template("relay.cfg")
    for prefix, pattern in patterns.items():
        text = _replace(text, pattern, *(f"  server {prefix}n{i} {e.listener}" for i, e in enumerate(site.nodes, 1)))
    return text


def find_relay_bind(text: str) -> str:
    return next(iter(_find_binds(text, "listen relay")), "the proxy's address")


def keep_proxy_ports(text: str, earlier: str) -> str:
    """Let a new configuration listen where an earlier one does, for applications and for its own checks."""
    if binds := _find_binds(earlier, "listen primary"):
        text = _replace(text, f"  bind {re.escape(str(DEFAULT_PROXY_BIND))}", *(f"  bind {each}" for each in binds))
        if port := re.match(r"\S*:(\d+)", binds[0]):
            text = text.replace(f"whose port {DEFAULT_PROXY_BIND.port} is", f"whose port {port[1]} is")
    if port := re.search(r"(?m)^[ \t]*http-check connect addr \S+ port (\d+)", earlier):
        text = re.sub(rf"(?m)({_CHECK_HOST}(?::| port )){PROXY_CHECK_PORT}$", rf"\g<1>{port[1]}", text)
    return _with_own_check_host(text)


def with_proxy_bind(text: str, bind: Address) -> str:
    """Let a generated configuration listen for applications at `bind` alone."""
    return _with_own_check_host(_replace(text, "  bind .*", f"  bind {bind}"))


def _with_own_check_host(text: str) -> str:
    """Derive the loopback address of the proxy's checks from that for applications, which no two proxies share."""
    number = zlib.crc32(" ".join(_find_binds(text, "listen primary")).encode())
    host = f"127.{number % 200 + 27}.{number // 200 % 256}.{number // 51200 % 254 + 1}"
    text = re.sub(rf"(?m)(?<=^  http-check connect addr ){_CHECK_HOST}", host, text)
    return re.sub(rf"(?ms)(^frontend memory$.*?^  bind ){_CHECK_HOST}", rf"\g<1>{host}", text)


def _find_binds(text: str, section: str) -> list[str]:
    after = "".join(re.split(rf"(?m)^[ \t]*{section}\b", text)[1:2])
    lines = re.split(r"(?m)^[ \t]*(?:listen|frontend|backend)\s", after)[0]
    return re.findall(r"(?m)^[ \t]*bind[ \t]+(.*\S)", lines)


def _replace(text: str, pattern: str, *lines: str) -> str:
    """Replace the first run of lines that match `pattern`."""
    new = "".join(f"{line}\n" for line in lines)
    text, count = re.subn(rf"(?m)(?:^{pattern}\n)+", lambda _: new, text, count=1)
    if not count:
        raise SetupError(
            f"a file in kingbus's conf/ was edited, and has no line like `{pattern.strip()}`",
            hint="install kingbus again with pip",
        )
    return text
