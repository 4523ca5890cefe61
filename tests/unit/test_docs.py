"""What exists is documented: every configuration key, route, command and metric."""

import re
from pathlib import Path

import typer
import yaml

from kingbus.daemon import config
from kingbus.relay.accounts.users import RIGHTS_BY_MYSQL_PRIVILEGE
from kingbus.relay.sql import administration
from scripts.reference import keys, pages
from tests.support.manual import REFERENCE, SECTIONS, text_of

ROOT = Path(__file__).resolve().parents[2]
OPERATING = ROOT / "docs" / "operating"


def text(name: str) -> str:
    return (ROOT / "docs" / name).read_text(encoding="utf-8")


def test_the_generated_reference_is_current() -> None:
    """Every command, route, configuration key and metric. `scripts/gen docs` updates the pages."""
    stale = {path.name for path in pages.stale()}
    if f"typer=={typer.__version__}" not in (ROOT / "conf/constraints.txt").read_text().split():
        stale.discard("cli.md")  # Other versions format the options differently.
    assert not stale


def test_example_config_has_all_top_level_keys_when_uncommented() -> None:
    """Its commented keys are valid YAML once the comment signs are removed."""
    lines = keys.EXAMPLE.read_text(encoding="utf-8").partition("\n\n")[2].splitlines()
    example = yaml.safe_load("\n".join(line.removeprefix("# ") for line in lines))

    assert example.keys() == {key for key in config.keys() if "." not in key}  # noqa: SIM118


def test_the_sql_reference_lists_every_privilege_and_accepted_option() -> None:
    """Every privilege and its right, every option that does something, by name."""
    page = text("reference/sql.md")
    for privilege, rights in RIGHTS_BY_MYSQL_PRIVILEGE.items():
        row = next(line for line in page.splitlines() if f"`{privilege}`" in line)
        right = row.split("|")[1].strip() if row.startswith("|") else ""
        assert rights == ({right} if right in RIGHTS_BY_MYSQL_PRIVILEGE["ALL"] else rights), privilege
    for option in sorted(administration.FREELY_SETTABLE_SOURCE_OPTIONS):
        assert f"`{option}" in page, option


def test_example_config_files_pass_validation() -> None:
    """All configurations in conf/ pass the checks, and nothing in them is unknown."""
    files = [ROOT / "conf/kingbus.yaml", *sorted((ROOT / "conf").glob("*/*.yaml"))]
    assert len(files) >= 7
    for file in files:
        config.load(file)


def test_yaml_configs_in_the_manual_pass_validation() -> None:
    """Each with what every node needs besides; some blocks are for Prometheus or Helm."""
    needed = {"name": "n1", "peer-url": "http://10.0.0.1:9590", "data-dir": "/var/lib/kingbus"}
    blocks = [
        yaml.safe_load(block)
        for page in [*OPERATING.glob("*.md"), *REFERENCE.glob("*.md")]
        for block in re.findall(r"```yaml\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
    ]
    shown = [block for block in blocks if not block.keys() & {"scrape_configs", "scheme", "existingSecret"}]
    assert len(shown) >= 5
    for block in shown:
        config.parse(needed | block)


def test_multi_machine_quickstart_has_a_valid_config_and_matching_addresses() -> None:
    """Its file has no problems, its admin API listens where `join --via` and the commands ask."""
    page = text_of("quickstart")
    (file,) = re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
    node = config.parse_text(file)
    (via,) = re.findall(r"--via (\S+)", page)
    admin, *others = re.findall(r"--admin (\S+) --addr", page)

    assert via == admin == str(node.admin_url)
    assert len({admin, *others}) == len(node.initial_cluster)
    assert node.admin_listen_address == node.admin_url.address
    assert not node.admin_listen_address.is_loopback
    assert list(node.warnings()) == []


def anchors(page: Path) -> set[str]:
    """The headings of a page, as links name them."""
    prose = re.sub(r"(?ms)^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"))
    headings = re.findall(r"^#+ (.+)$", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


def files_in(*folders: str, pattern: str) -> list[Path]:
    return [file for folder in folders for file in (ROOT / folder).rglob(pattern) if file.is_file()]


def test_every_link_in_the_manual_has_an_existing_target() -> None:
    """Relative links in the documentation lead to files, and to headings in them."""
    link = re.compile(r"\]\(([^)#:]*)(?:#([^)]+))?\)")
    for page in [ROOT / "README.md", *files_in("docs", "scripts", "tests", pattern="*.md")]:
        for file, heading in link.findall(page.read_text(encoding="utf-8")):
            target = page.parent / file if file else page
            assert target.exists(), (page, file)
            assert not heading or heading in anchors(target), (page, file, heading)


def test_pages_and_headings_that_code_and_configurations_name_exist() -> None:
    """Messages, comments and alerts name pages by path, and tests take commands from sections."""
    path = re.compile(r"(?:docs/|(?=(?:operating|reference|decisions)/))([\w/-]+\.md)(?:#([\w-]+))?")
    section = re.compile(r'Section\(\s*"([\w-]+\.md)",\s*"([^"]+)"')
    files = [ROOT / "Dockerfile", ROOT / "pyproject.toml", *files_in("conf", pattern="*")]
    sections = set(SECTIONS.values())
    for file in files + files_in("kingbus", "scripts", "tests", pattern="*.py"):
        source = file.read_text(encoding="utf-8", errors="replace")
        if ".md" not in source:
            continue
        sections.update(section.findall(source))
        for name, heading in path.findall(source):
            target = ROOT / "docs" / name
            assert target.exists(), (file, name)
            assert not heading or heading in anchors(target), (file, name, heading)
    for name, heading in sections:
        assert f"## {heading}\n" in text(f"operating/{name}"), (name, heading)


def test_the_paths_in_the_architecture_lead_through_existing_modules() -> None:
    paths = text("architecture.md").partition("\n## On disk\n")[0].replace("`kingbus/", "`")
    names = re.findall(r"`((?:\w+/)+(?:\w+\.py)?)`", paths)
    assert names
    assert [name for name in names if not any((place / name).exists() for place in (ROOT / "kingbus", ROOT))] == []


def test_the_manual_and_the_install_script_use_the_pinned_versions() -> None:
    files = [ROOT / "README.md", ROOT / "scripts/install", *ROOT.glob("docs/operating/*.md")]
    commands = [each for file in files for each in re.findall(r"pip install [^`\n]*", file.read_text())]
    assert commands
    assert [each for each in commands if " -c conf/constraints.txt " not in each] == []


def test_the_table_of_contents_lists_every_page() -> None:
    contents = text("README.md")
    names = [
        f"{folder}/{page.name}"
        for folder in ("operating", "reference")
        for page in (ROOT / "docs" / folder).glob("*.md")
    ]
    assert [name for name in names if f"({name})" not in contents] == []


def test_the_figures_of_the_readme_are_in_the_benchmarks_tables() -> None:
    def figures(page: str) -> set[str]:
        return set(re.findall(r"\| \**([\d.,]+)\** (?=\|)", page))

    headline = figures((ROOT / "README.md").read_text(encoding="utf-8"))

    assert headline
    assert headline <= figures(text("benchmark.md"))
