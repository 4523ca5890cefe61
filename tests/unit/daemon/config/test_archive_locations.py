"""The kinds of archive: their locations, their keys, and what `setup prepare` gives the nodes."""

import json
import os
import select
import socket
import subprocess
import sys
from dataclasses import replace

import pytest

from kingbus.archive.commands.encryption import open_archive_from_options
from kingbus.archive.commands.restore import copy_config_with_archive_location
from kingbus.archive.stores.azure_login import choose_login
from kingbus.base.inputs.archive_locations import AZURE, GCS, ArchiveLocation
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.config.file import find_startup_problems
from kingbus.daemon import config
from kingbus.daemon.config.credentials import read_credentials
from kingbus.setup.commands.archive_options import parse_archive
from kingbus.setup.folder.bundle import ARCHIVE_CREDENTIALS
from tests.support.config_files import MINIMAL, problems

SAS = "sv=2024-11-04&sig=SECRET"
WHOLE_SAS = f"sv=2024-11-04&si=policy&sig={'A' * 43}%3D"
ACCOUNT_URL = "https://acme.blob.core.windows.net"


@pytest.mark.parametrize(("text", "kind"), [("azure://logs/a/b", AZURE), ("gs://logs/a/b", GCS)])
def test_a_url_names_the_kind_the_bucket_and_the_prefix(text, kind):
    found = ArchiveLocation.parse(text)
    assert (found.kind, found.bucket, found.prefix, found.directory) == (kind, "logs", "a/b", None)


@pytest.mark.parametrize(
    ("section", "key", "part"),
    [
        ({"to": "azure://", "endpoint": "http://h:1/account"}, "to", "no container"),
        ({"to": "azure://me.blob.core.windows.net/logs"}, "to", "no valid container"),
        ({"to": f"azure://logs/a?{SAS}"}, "to", "credentials-file"),
        ({"to": f"https://me.blob.core.windows.net/logs?{SAS}"}, "to", "azure://CONTAINER"),
        ({"to": "azure://logs", "endpoint": f"https://me.blob.core.windows.net/?{SAS}"}, "endpoint", "must be http"),
        ({"to": "gs://logs", "endpoint": "http://h:1/account"}, "endpoint", "must be http"),
        ({"to": "gs://logs", "access-key-file": "/a"}, "access-key-file", "only for s3://… in"),
        ({"to": "s3://logs", "credentials-file": "/a"}, "credentials-file", "only for azure://…, gs://…"),
    ],
)
def test_a_wrong_setting_gets_one_error_without_its_secret(section, key, part):
    ((found, message),) = problems(archive=section).items()
    assert (found, part in message, "SECRET" in message) == (f"archive.{key}", True, False)


def test_a_missing_file_of_credentials_is_found_before_the_start(tmp_path):
    parsed = config.parse(MINIMAL | {"archive": {"to": "gs://logs", "credentials-file": str(tmp_path / "none")}})
    assert [each.key for each in read_credentials(parsed, {})[1]] == ["archive.credentials-file"]


def check_google_file(file, text):
    file.write_text(text)
    parsed = config.parse(MINIMAL | {"archive": {"to": "gs://logs", "credentials-file": str(file)}})
    return [each for each in find_startup_problems(parsed) if each.key.startswith("archive.")]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "SECRET",
        '["SECRET"]',
        '{"type": "SECRET"}',
        '{"type": "service_account", "client_email": "a", "token_uri": "b", "private_key": "SECRET"}',
    ],
)
def test_a_junk_google_file_gets_one_error_without_its_text(tmp_path, text):
    (problem,) = check_google_file(tmp_path / "key.json", text)
    assert problem.key == "archive.credentials-file" and "SECRET" not in problem.message


def test_a_federated_google_login_is_checked_without_a_request(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        login = {
            "type": "external_account",
            "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/a/providers/b",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
            "token_url": url,
            "credential_source": {"url": url},
        }
        assert check_google_file(tmp_path / "key.json", json.dumps(login)) == []
        assert select.select([listener], [], [], 0)[0] == []


def test_without_the_extra_a_google_file_is_not_judged(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "google.cloud.storage", None)
    (problem,) = check_google_file(tmp_path / "key.json", "junk")
    assert "kingbus[gcs]" in problem.message


@pytest.mark.parametrize("login", [SAS, "SECRET/key==", "AccountName=me;AccountKey=SECRET==", '{"key": "SECRET"}'])
def test_a_login_in_place_of_its_file_is_not_repeated(login):
    parsed = config.parse(MINIMAL | {"archive": {"to": "azure://logs", "credentials-file": login}})
    (problem,) = read_credentials(parsed, {})[1]
    assert "must name a file" in problem.message
    assert "SECRET" not in problem.message


def test_a_missing_extra_is_one_line_with_its_command():
    assert AZURE.describe_missing_extra() == GCS.describe_missing_extra() == ""
    text = replace(GCS, modules=("no_such_vendor.storage",)).describe_missing_extra()
    assert text == f"gs:// needs further packages: {sys.executable} -m pip install 'kingbus[gcs]'"


def test_another_kind_of_store_gets_neither_endpoint_nor_login():
    section = {"to": "azure://logs", "endpoint": "http://h:1/me", "credentials-file": "/c", "compression": "zstd"}
    parsed = config.parse(MINIMAL | {"archive": section})
    same, other = (copy_config_with_archive_location(parsed, each).archive for each in ("azure://old", "gs://old"))
    assert (same.endpoint, other.endpoint, other.credentials_file, other.compression) == (
        "http://h:1/me",
        "",
        None,
        "zstd",
    )
    with pytest.raises(UsageError, match="--from azure://old: ") as caught:
        copy_config_with_archive_location(parsed, f"azure://old?{SAS}")
    assert "SECRET" not in str(caught.value)


@pytest.mark.parametrize("url", ["gs://logs", "gcs://logs", f"https://me.blob.core.windows.net/logs?{SAS}"])
def test_a_key_file_alone_takes_no_url_for_a_directory(tmp_path, url):
    with pytest.raises(UsageError, match="give either --config FILE"):
        open_archive_from_options(url, None, tmp_path / "key")
    assert open_archive_from_options(f"file://{tmp_path}", None, None).display_location.startswith(str(tmp_path))


@pytest.fixture
def variables(monkeypatch):
    for name in [each for each in os.environ if each.startswith(("AZURE_", "GOOGLE_", "STORAGE_"))]:
        monkeypatch.delenv(name)
    return monkeypatch


@pytest.mark.parametrize(
    ("to", "given", "endpoint", "login"),
    [
        ("azure://logs", {"AZURE_STORAGE_ACCOUNT": "acme"}, ACCOUNT_URL, None),
        (
            "azure://logs",
            {"AZURE_STORAGE_ACCOUNT": "acme", "AZURE_STORAGE_SAS_TOKEN": WHOLE_SAS},
            ACCOUNT_URL,
            WHOLE_SAS,
        ),
        (
            "azure://logs",
            {"AZURE_STORAGE_CONNECTION_STRING": "AccountName=acme", "AZURE_STORAGE_KEY": "a2V5"},
            ACCOUNT_URL,
            "AccountName=acme;AccountKey=a2V5;",
        ),
        ("gs://logs", {}, "", None),
        ("gs://logs", {"STORAGE_EMULATOR_HOST": "127.0.0.1:4443"}, "http://127.0.0.1:4443", None),
        ("gs://logs", {"GOOGLE_APPLICATION_CREDENTIALS": "key.json"}, "", "{}"),
    ],
)
def test_the_operators_variables_go_into_the_bundles(variables, tmp_path, to, given, endpoint, login):
    variables.chdir(tmp_path)
    (tmp_path / "key.json").write_text("{}")
    for name, value in given.items():
        variables.setenv(name, value)
    archive = parse_archive(to, "", "", None)
    assert (archive.endpoint, archive.files.get(ARCHIVE_CREDENTIALS)) == (endpoint, login)
    assert bool(config.parse(MINIMAL | {"archive": archive.section()}).archive.credentials_file) == bool(login)
    if archive.kind is AZURE:
        assert choose_login(endpoint, login, {}) == choose_login("", None, given)


@pytest.mark.usefixtures("variables")
def test_azure_needs_its_account():
    with pytest.raises(UsageError, match="AZURE_STORAGE_ACCOUNT"):
        parse_archive("azure://logs", "", "", None)


@pytest.mark.process
def test_a_node_imports_no_sdk_before_it_opens_a_store():
    code = (
        "import sys, kingbus.daemon.startup.start, kingbus.archive.node.wiring\n"
        "from kingbus.base.inputs.archive_locations import OBJECT_STORES\n"
        "assert not any(each.describe_missing_extra() for each in OBJECT_STORES)\n"
        "print(*(e for e in ('azure.core', 'google.auth', 'botocore', 'requests') if e in sys.modules))"
    )
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "\n"
