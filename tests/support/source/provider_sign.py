"""Gives a server a sign of Amazon RDS that changes no file's name, so that `mysql.rds_*` is its bookkeeping."""

from pathlib import Path

from tests.support.installations import Installation


def make_rds_setting(directory: Path, installation: Installation) -> str:
    """Return the option that shows the sign. It names a copy of the installation, made of links in `directory`."""
    (root,) = (each.removeprefix("basedir=") for each in installation.settings if each.startswith("basedir="))
    base = directory / "rdsdbbin" / installation.name
    if not base.exists():
        # MySQL would resolve a link to the directory itself.
        base.mkdir(parents=True)
        for each in Path(root).iterdir():
            (base / each.name).symlink_to(each)
    return f"basedir={base}"
