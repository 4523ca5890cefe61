"""Asks the node on this machine for `/health`, as the health check of the container image.

    python -m kingbus.cli.health_probe CONFIGURATION_FILE DEFAULT_ADDRESS

The exit status is 0 if the node answers 200, and otherwise 1. The probe runs every few seconds, so it reads only
`metrics-addr` from the file, and imports neither the command line nor the model of the configuration, which take
several times as long to load.
"""

import http.client
import sys
from contextlib import closing
from pathlib import Path

import yaml

from kingbus.base.inputs.addresses import DEFAULT_METRICS_PORT, Address
from kingbus.base.inputs.text_files import TextFileError, read_small_file

_REPLY_SECONDS_MAX = 4.0
_CONFIG_FILE_BYTES_MAX = 1 << 20


def find_metrics_address(config_file: Path, default: Address) -> Address:
    """Return the address at which this machine reaches the `metrics-addr` of a configuration file.

    Return `default` if the file sets none or cannot be used, because a node can run without a file.
    """
    try:
        text = read_small_file(config_file, _CONFIG_FILE_BYTES_MAX)
        configured = yaml.load(text, Loader=yaml.BaseLoader)["metrics-addr"]  # noqa: S506 - only strings
        address = Address.parse_user_input(str(configured), port=DEFAULT_METRICS_PORT, listens=True)
    except TextFileError, yaml.YAMLError, LookupError, TypeError, ValueError:
        return default
    if address.is_wildcard:
        return Address(host="::1" if ":" in address.host else "127.0.0.1", port=address.port)
    return address


def why_unhealthy(address: Address) -> str:
    """Return why the node with this metrics address is not healthy, or "" if it is healthy.

    The request uses plain HTTP, which the metrics port accepts for `/health` even if it has TLS.
    """
    connection = http.client.HTTPConnection(address.host, address.port, timeout=_REPLY_SECONDS_MAX)
    try:
        with closing(connection):
            connection.request("GET", "/health")
            status = connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        return f"no node answers at {address}: {error}"
    return "" if status == http.client.OK else f"{address} answers /health with status {status}"


def main() -> None:
    config_file, default = sys.argv[1:]
    address = find_metrics_address(Path(config_file), Address.parse(default))
    sys.exit(why_unhealthy(address) or 0)


if __name__ == "__main__":
    main()
