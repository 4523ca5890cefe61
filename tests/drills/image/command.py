"""Build the Dockerfile, and run the image as Docker and Kubernetes would; a line for each check.

    scripts/drill image

buildah builds the Dockerfile unchanged. No registry is asked: a minimal Debian with Debian's Python stands in for the
base image. pip in the build gets this machine's pip settings.

systemd-nspawn then runs the image's root read-only, with the image's user, environment, entry point and stop signal.
The node has the quickstart's configuration, with its https admin URL. The image's health check and the probes of
conf/kubernetes.yaml must pass, and the health check must fail for a node that hangs or is not there. A node must also
start after its volume was changed as Kubernetes' `fsGroup` does, and with its key in a mounted Secret. Neither Docker
nor a kubelet is run.

The drill needs root, buildah, systemd-nspawn, debootstrap, micromamba and ip. After a violation, it keeps its
directory with the output of each container.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Sequence
from pathlib import Path

from scripts.fetching.steps import FetchError
from scripts.runner.summary import conclude
from tests.drills.image.building import build_image
from tests.drills.image.checks import CHECKS, Deployment

_PROGRAMS = ("buildah", "systemd-nspawn", "ip", "nsenter", "unshare")


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.parse_args(words)
    if os.geteuid() != 0:
        parser.error("this drill needs root")
    if missing := [each for each in _PROGRAMS if shutil.which(each) is None]:
        parser.error(f"this drill needs {', '.join(missing)}")
    # A container would outlive this process, so let SIGTERM clean up as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)  # The image's user must be able to read the files that the drill mounts.
    directory = Path(tempfile.mkdtemp(prefix="kingbus-image-"))
    violations = _build_and_check(directory)
    if violations:
        print(f"see {directory}", file=sys.stderr)
    else:
        shutil.rmtree(directory)
    return conclude(1 + len(CHECKS), "check", violations)


def _build_and_check(directory: Path) -> int:
    """Print a line for the build and for each check, and return the number of violations."""
    try:
        image = build_image(directory)
    except FetchError as error:
        print(f"the image is built: VIOLATION: {error}")
        return 1
    print("the image is built: ok", flush=True)
    violations = 0
    for check in CHECKS:
        result = "ok"
        try:
            check(Deployment(image, directory / check.__name__))
        except Exception:  # noqa: BLE001 - the other checks are independent of this one
            violations += 1
            result = f"VIOLATION\n{traceback.format_exc()}"
        print(f"{check.__name__.replace('_', ' ')}: {result}", flush=True)
    return violations
