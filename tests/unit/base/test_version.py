"""Different programs have different versions. `scripts/drill upgrade` installs one over another."""

from kingbus import __version__
from kingbus.version import RELEASE, program_version, version_from_file_digest


def test_version_is_a_source_hash_in_a_checkout_and_the_package_version_if_installed(tmp_path):
    package = tmp_path / "kingbus"
    (package / "page").mkdir(parents=True)
    versions = []
    for name, content in (("a.py", "1"), ("a.py", "2"), ("page/b.js", ""), ("page/b.js", "1")):
        (package / name).write_text(content)
        versions.append(version_from_file_digest(package))
    assert len(set(versions)) == 4
    (package / "a.pyc").write_text("differs between machines")
    assert program_version.__wrapped__(package) == versions[-1]

    (tmp_path / "kingbus-0.3.0+g012345678.dist-info").mkdir()
    assert program_version.__wrapped__(package) == "0.3.0+g012345678"
    assert __version__.startswith(f"{RELEASE}+")
