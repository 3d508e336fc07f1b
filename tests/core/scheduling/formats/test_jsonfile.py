"""A JSON file is read as people have it, or refused by name."""

import bz2
import gzip
import io
import lzma
import zipfile

import pytest

from agentflow.core.scheduling.formats.jsonfile import read_json
from agentflow.errors import InvalidConfig

HELD = {"name": "Grüße", "tasks": [1, 2.5, None]}
TEXT = '{"name": "Grüße",\n "tasks": [1, 2.5, null]}'
RAW = TEXT.encode()


def archive(*names):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as made:
        for name in names:
            made.writestr(name, RAW)
    return packed.getvalue()


FILES = {
    "plain.json": RAW,
    "lines.json": RAW.replace(b"\n", b"\r\n"),
    "bom.json": b"\xef\xbb\xbf" + RAW,
    "utf16.json": TEXT.encode("utf-16"),
    "utf32.json": TEXT.encode("utf-32"),
    "packed.json.gz": gzip.compress(RAW),
    "packed.json.bz2": bz2.compress(RAW),
    "packed.json.xz": lzma.compress(RAW),
    "packed.zip": archive("a.json", "__MACOSX/a.json", "readme.txt"),
}


@pytest.mark.parametrize("name", FILES)
def test_the_same_is_read_in_every_packing_and_encoding(tmp_path, name):
    path = tmp_path / name
    path.write_bytes(FILES[name])
    label = name.partition(".")[0]
    assert read_json(path) == read_json(str(path)) == (HELD, label)
    with path.open("rb") as file:
        assert read_json(file) == (HELD, label)


@pytest.mark.parametrize("name", ["plain.json", "bom.json", "utf16.json", "utf32.json"])
def test_bytes_are_read_like_a_file(name):
    assert read_json(FILES[name]) == read_json(io.BytesIO(FILES[name])) == (HELD, "the file")


@pytest.mark.parametrize("mode", ["rb", "rt"])
def test_a_file_from_gzip_open_is_not_decompressed_twice(tmp_path, mode):
    path = tmp_path / "packed.json.gz"
    path.write_bytes(FILES[path.name])
    with gzip.open(path, mode) as file:
        assert read_json(file) == (HELD, "packed")


def test_text_and_files_opened_as_text_are_read_too(tmp_path):
    path = tmp_path / "bom.json"
    path.write_bytes(FILES["bom.json"])
    with path.open(encoding="utf-8") as file:
        assert read_json(file)[0] == HELD
    assert read_json(TEXT)[0] == read_json(io.StringIO(TEXT))[0] == HELD


REFUSED = {
    "empty.json": (b"", "is not a JSON file"),
    "cut.json": (RAW[:20], "is not a JSON file"),
    "latin.json": (TEXT.encode("latin-1"), "is not UTF-8 text"),
    "unmarked.json": (TEXT.encode("utf-16-le"), "is not UTF-8 text"),
    "renamed.json": (gzip.compress(RAW), "is not UTF-8 text.*compressed"),
    "other.json.zst": (b"\x28\xb5\x2f\xfdrest", "is not UTF-8 text.*compressed"),
    "plain.json.gz": (RAW, "cannot be decompressed.*correct its suffix"),
    "cut.json.gz": (gzip.compress(RAW)[:-9], "cannot be decompressed"),
    "cut.json.xz": (lzma.compress(RAW)[:-9], "cannot be decompressed"),
    "two.zip": (archive("a.json", "b.json"), "cannot be decompressed.*2 JSON files"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_cannot_be_read_is_refused_with_the_file_and_the_reason(tmp_path, name):
    data, said = REFUSED[name]
    path = tmp_path / name
    path.write_bytes(data)
    with pytest.raises(InvalidConfig, match=f"{name} {said}"):
        read_json(path)


@pytest.mark.parametrize(
    ("source", "said"), [("https://example.org/t.json", "download"), (7, "not a path"), (None, "not a path")]
)
def test_what_is_not_a_file_is_refused_in_words(source, said):
    with pytest.raises(InvalidConfig, match=said):
        read_json(source)


def test_a_folder_is_refused_and_a_missing_file_is_python_s_own_error(tmp_path):
    with pytest.raises(InvalidConfig, match="is a folder"):
        read_json(tmp_path)
    with pytest.raises(FileNotFoundError):
        read_json(tmp_path / "absent.json")


def test_a_file_opened_in_the_wrong_encoding_is_refused_with_the_next_step():
    with pytest.raises(InvalidConfig, match="mode 'rb'"):
        read_json(io.TextIOWrapper(io.BytesIO(FILES["utf16.json"]), "utf-8"))


@pytest.mark.parametrize("saved", ["utf-8", "utf-8-sig"])
def test_a_file_opened_with_the_default_encoding_of_windows_keeps_its_accents(saved):
    assert read_json(io.TextIOWrapper(io.BytesIO(TEXT.encode(saved)), "cp1252"))[0] == HELD
