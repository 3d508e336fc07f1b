"""A text file is read in any Unicode encoding, or refused with the cause."""

import json
import tomllib

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.exercise import seeds_in
from agentflow.labs.exercises.submissions import cells_of, submissions
from agentflow.user_files.text import decode, read_text, syntax_advice

ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]
LINES = st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\0\r\n")), max_size=4)


@seed(1)
@settings(deadline=None)
@given(LINES, st.sampled_from(ENCODINGS), st.integers(0, 2), st.sampled_from(["\n", "\r\n", "\r", "\r\r\n"]))
def test_encoding_mark_and_line_ends_do_not_change_the_text(tmp_path_factory, lines, encoding, marks, end):
    path = tmp_path_factory.getbasetemp() / "saved.txt"
    path.write_bytes(("\ufeff" * marks + end.join(["# a", *lines])).encode(encoding))
    assert read_text(path, field="path") == "\n".join(["# a", *lines])


@seed(2)
@given(st.sampled_from([b"", b"\xff\xfe", b"\xef\xbb\xbf", b"\0\0\xfe\xff"]), st.binary(max_size=12))
def test_any_bytes_are_decoded_without_loss_or_refused(mark, rest):
    try:
        text = decode(mark + rest, "f", field="path")
    except InvalidConfig:
        return
    spellings = {("\ufeff" * n + text).encode(name, "surrogatepass") for name in ENCODINGS for n in range(8)}
    assert mark + rest in spellings


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("a\nGröße".encode("cp1252"), "line 2.*Windows code page.*save it as UTF-8"),
        ("данные".encode("cp1251"), "line 1.*Windows code page"),
        ("a\nb".encode("utf-16")[:-1], "utf-16-le in line 2.*cut off"),
        (b"{\\rtf1\\ansi a}", "rich text"),
        (b"PK\x03\x04", "Office document"),
    ],
)
def test_what_is_not_unicode_text_is_refused_with_the_cause(data, said):
    with pytest.raises(InvalidConfig, match=f"mine.*{said}") as refused:
        decode(data, "mine", field="config")
    assert refused.value.field == "config"


@pytest.mark.parametrize(
    ("parse", "text", "said"),
    [
        (json.loads, " \n", "empty"),
        (json.loads, "```json\n{}\n```", "code fence"),
        (json.loads, "<!DOCTYPE html>", "HTML"),
        (json.loads, "version https://git-lfs.example/spec/v1", "git lfs pull"),
        (json.loads, '{\n  // note\n"a": 1}', "line 2 is a comment"),
        (json.loads, '{"a": [1,\n]}', "comma"),
        (tomllib.loads, 'a = 1\nb =\xa0"it’s"', "line 2 has a no-break"),
        (tomllib.loads, "a = “x”", "typographic quotes"),
        (tomllib.loads, "a = 1\n\ufeffb = 2", "byte order mark"),
        (tomllib.loads, r'a = "C:\Users\me"', "backslash"),
        (tomllib.loads, "a = 1\nb\0 \0", "mixes encodings"),
    ],
)
def test_a_syntax_error_comes_with_its_likely_cause(parse, text, said):
    with pytest.raises(ValueError) as error:
        parse(text)
    assert said in f"{error.value}{syntax_advice(text, error.value)}"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_seeds_are_read_in_any_encoding(tmp_path, encoding):
    path = tmp_path / "seeds.txt"
    path.write_bytes("# für Paxos… 2026\r\n11; 12\r\n13\xa0\r\n".encode(encoding))
    assert seeds_in(path) == (11, 12, 13)


def test_a_submission_is_read_or_its_reason_names_the_cause(tmp_path):
    path = tmp_path / "ann.IPYNB"
    text = '{"cells": [{"cell_type": "code", "source": "größe = 1"}]}'
    path.write_bytes(text.encode("utf-16"))
    assert [cells_of(each.file) for each in submissions(tmp_path)] == [(["größe = 1"], "")]
    path.write_bytes(text.encode("cp1252"))
    assert "Windows code page" in cells_of(path)[1]
    path.write_bytes(text.encode()[:-5])
    assert "JSON is damaged" in cells_of(path)[1]
