"""Password and token files with former secrets."""

from pathlib import Path

from kingbus.base.security.login_files import FileSecret, LoginFile, read_login_file
from kingbus.base.security.secrets import Secret


def test_only_marked_lines_count() -> None:
    file = LoginFile.parse("former: a\na remark\nrevision: x\nformer: b c\nformer: \nformer: b c\n")
    assert file == LoginFile(newest="former: a", former=("b c",))


def test_refusal_reads_the_file_again_and_each_server_keeps_its_own_secret(tmp_path: Path) -> None:
    path, old, new = tmp_path / "password", Secret("old"), Secret("new")
    secret = FileSecret(old, path)
    assert secret.list_alternatives(old) == []
    path.write_text(LoginFile(newest="new", former=("old",), revision=7).format())
    assert read_login_file(path).revision == 7
    assert (secret.list_alternatives(old), secret.list_alternatives(new)) == ([new], [old])
    secret.note_accepted("db1", new)
    assert [FileSecret(old, path).choose_for(place) for place in ("db1", "db2")] == [new, old]
