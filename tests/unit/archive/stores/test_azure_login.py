"""The choice of an Azure account and of the login to it."""

from base64 import b64encode
from urllib.parse import quote

import pytest

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.stores.azure_login import Login, choose_login

KEY, OTHER_KEY = b64encode(b"k" * 64).decode(), b64encode(b"o" * 64).decode()
SIGNATURE = b64encode(b"\xfb" * 32).decode()
SAS = f"sp=rwdl&se=2099-01-01&sv=2024-11-04&sr=c&sig={quote(SIGNATURE, safe='')}"
URL = "https://acme.blob.core.windows.net"
ACCOUNT = {"AZURE_STORAGE_ACCOUNT": "acme"}
STRING = "AZURE_STORAGE_CONNECTION_STRING"


@pytest.mark.parametrize(
    ("endpoint", "file", "environment", "secret"),
    [
        ("", None, ACCOUNT, {}),
        (URL + "/", None, {}, {}),
        ("", None, {**ACCOUNT, "AZURE_STORAGE_KEY": KEY}, {"key": KEY}),
        ("", None, {**ACCOUNT, "AZURE_STORAGE_SAS_TOKEN": "?" + SAS}, {"sas": SAS}),
        ("", None, {STRING: f"AccountName=acme;AccountKey={KEY};", "AZURE_STORAGE_KEY": OTHER_KEY}, {"key": KEY}),
        (URL, None, {STRING: f"BlobEndpoint=http://other;SharedAccessSignature={SAS}"}, {"sas": SAS}),
        (URL, KEY + "\n", {"AZURE_STORAGE_SAS_TOKEN": SAS}, {"key": KEY}),
        ("", SAS, {STRING: f"AccountName=acme;AccountKey={KEY}"}, {"sas": SAS}),
        (URL, SAS.replace(quote(SIGNATURE, safe=""), SIGNATURE), {}, {"sas": SAS}),
        ("", f"accountname=acme;AccountKey={KEY};EndpointSuffix=core.windows.net", {STRING: "bad"}, {"key": KEY}),
    ],
)
def test_the_file_comes_before_the_variables_and_those_before_the_identity(
    endpoint: str, file: str | None, environment: dict[str, str], secret: dict[str, str]
) -> None:
    login = choose_login(endpoint, file, environment)
    assert login == Login(url=URL, account="acme", **secret)
    assert KEY not in repr(login)
    assert "sig" not in repr(login)


def test_an_emulators_account_is_the_path_of_its_endpoint() -> None:
    assert choose_login("http://127.0.0.1:10000/acme", KEY, {}).account == "acme"


@pytest.mark.parametrize(
    ("endpoint", "file", "environment", "message"),
    [
        ("", None, {}, "no storage account is named"),
        ("", KEY, {}, "no storage account is named"),
        ("https://blobs.example", KEY, {}, "the account of the key is unknown"),
        ("http://127.0.0.1/acme", None, {}, "only over HTTPS"),
        (f"{URL}?{SAS}", None, {}, "address of the storage account is not valid"),
        (f"{URL}/container", None, {}, "has a path"),
        ("", None, {"AZURE_STORAGE_ACCOUNT": KEY}, "name of the storage account is not valid"),
        ("", None, {STRING: f"AccountName=acme;{KEY[:40]}"}, "no valid connection string"),
        (URL, f"{URL}/container?{SAS}", {}, "no complete SAS"),
    ],
)
def test_bad_input_gets_one_error_that_does_not_quote_it(
    endpoint: str, file: str | None, environment: dict[str, str], message: str
) -> None:
    with pytest.raises(ArchiveStorageError, match=message) as refusal:
        choose_login(endpoint, file, environment)
    assert refusal.value.hint
    assert KEY[:20] not in refusal.value.explain()
    assert "sig=" not in refusal.value.explain()


@pytest.mark.parametrize("text", [KEY, SAS, f"AccountName=acme;AccountKey={KEY}"])
def test_no_half_written_file_is_a_login(text: str) -> None:
    for size in range(len(text)):
        with pytest.raises(ArchiveStorageError):
            choose_login(URL, text[:size], {"AZURE_STORAGE_KEY": OTHER_KEY})
