"""A text file is read if it is in UTF-8 or has a byte order mark, and refused with the cause otherwise."""

import gzip
import itertools
import json
import sys
import tomllib

import pytest
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.exercise import seeds_in
from agentflow.labs.exercises.submissions import cells_of, submissions
from agentflow.user_files.text import decode, read_text, syntax_advice

ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]
LINES = st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\0\r\n")), max_size=4)
SAVED = st.sampled_from([("utf-8", 0), *itertools.product(ENCODINGS, (1, 2))])
"""An encoding, and the number of byte order marks."""


@seed(1)
@settings(deadline=None)
@given(LINES, SAVED, st.sampled_from(["\n", "\r\n", "\r", "\r\r\n"]))
def test_encoding_mark_and_line_ends_do_not_change_the_text(tmp_path_factory, lines, saved, end):
    encoding, marks = saved
    path = tmp_path_factory.getbasetemp() / "saved.txt"
    path.write_bytes(("\ufeff" * marks + end.join(["# a", *lines])).encode(encoding))
    assert read_text(path, field="path") == "\n".join(["# a", *lines])


@seed(3)
@settings(max_examples=500)
@given(st.text(st.characters(codec="utf-8")).filter(lambda text: "\0" not in text[:2]), SAVED)
@example("", ("utf-8", 0))
@example("+/v8 # coding: latin-1\n\x01\x1b\0¤§😀д中", ("utf-8", 0))
def test_any_text_is_decoded_unchanged(text, saved):
    encoding, marks = saved
    data = ("\ufeff" * marks + text).encode(encoding)
    assert decode(data, "f", field="path") == text.lstrip("\ufeff")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_a_large_file_of_every_character_is_decoded_unchanged(encoding):
    text = "".join(map(chr, [*range(1, 0xD800), 0, *range(0xE000, sys.maxunicode + 1)]))
    is_unchanged = (
        decode(text.encode(encoding), "f", field="path") == text
    )  # pytest would take long to show a diff
    assert is_unchanged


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
    ("data", "line"),
    [
        pytest.param("a\nGröße".encode("cp1252"), 2, id="cp1252"),
        pytest.param("данные".encode("cp1251"), 1, id="cp1251"),
        pytest.param(b"row\n" * 100_000 + b"\xe9\n" + b"row\n" * 100_000, 100_001, id="one byte of many"),
        pytest.param(b"\xef\xbb\xbfa\n\xe9", 2, id="a mark before a code page"),
        pytest.param("a\nb".encode("utf-16")[:-1], 2, id="cut off"),
        *(pytest.param("a\nb".encode(name), 1, id=f"{name} without a mark") for name in ENCODINGS[1:]),
        pytest.param(gzip.compress(b"a"), 1, id="gzip"),
        pytest.param(bytes(100), 1, id="zeros"),
    ],
)
def test_any_other_file_is_refused_with_the_line_and_the_next_step(data, line):
    with pytest.raises(InvalidConfig, match=rf"mine is not UTF-8 text \(line {line}\).*CSV UTF-8") as refused:
        decode(data, "mine", field="config")
    assert refused.value.field == "config"


@pytest.mark.parametrize(
    ("parse", "text", "said"),
    [
        (json.loads, " \n", "empty"),
        (json.loads, "```json\n{}\n```", "code fence"),
        (json.loads, r"{\rtf1\ansi a}", "rich text"),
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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_seeds_are_read_in_utf_8_or_with_a_byte_order_mark(tmp_path, encoding):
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


def test_a_python_file_in_a_code_page_yields_a_reason_and_the_others_are_read(tmp_path):
    (tmp_path / "ann.py").write_bytes("größe = 1".encode("cp1252"))
    (tmp_path / "ben.py").write_bytes("größe = 1".encode())
    ann, ben = (cells_of(each.file) for each in submissions(tmp_path))
    assert ann[0] == []
    assert "save it as plain text in UTF-8" in ann[1]
    assert ben == (["größe = 1"], "")
