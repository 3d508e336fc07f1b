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
    "renamed.json": gzip.compress(RAW),
}


@pytest.mark.parametrize("name", FILES)
def test_the_same_is_read_in_every_packing_and_encoding(tmp_path, name):
    path = tmp_path / name
    path.write_bytes(FILES[name])
    label = name.partition(".")[0]
    assert read_json(path) == read_json(str(path)) == (HELD, label)
    with path.open("rb") as file:
        assert read_json(file) == (HELD, label)
    assert read_json(FILES[name])[0] == HELD


def test_text_and_files_opened_as_text_are_read_too(tmp_path):
    path = tmp_path / "bom.json"
    path.write_bytes(FILES["bom.json"])
    with path.open(encoding="utf-8") as file:
        assert read_json(file)[0] == HELD
    assert read_json(TEXT)[0] == read_json(io.StringIO(TEXT))[0] == HELD


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"", "is not a JSON file"),
        (RAW[:20], "is not a JSON file"),
        (TEXT.encode("latin-1"), "is not a JSON file.*utf-8"),
        (gzip.compress(RAW)[:-9], "is compressed, and cannot be decompressed"),
        (lzma.compress(RAW)[:-9], "is compressed, and cannot be decompressed"),
        (archive("a.json", "b.json"), "2 JSON files"),
        (b"\x28\xb5\x2f\xfdrest", "zstd"),
    ],
    ids=["empty", "cut", "latin-1", "cut gzip", "cut xz", "two in a zip", "zstd"],
)
def test_what_cannot_be_read_is_refused_with_the_file_and_the_reason(tmp_path, data, said):
    path = tmp_path / "mine.json"
    path.write_bytes(data)
    with pytest.raises(InvalidConfig, match=f"mine.*{said}"):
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


@pytest.mark.parametrize("saved", ["utf-8", "utf-8-sig", "cp1252"])
def test_a_file_opened_with_the_default_encoding_of_windows_keeps_its_accents(saved):
    assert read_json(io.TextIOWrapper(io.BytesIO(TEXT.encode(saved)), "cp1252"))[0] == HELD
