"""Homes and caches hold reasons and the names of parts as text. These are the texts that releases have stored."""

import pytest

from agentflow.execution.cache import reasons
from agentflow.execution.cache.reasons import ReasonKind, classify
from agentflow.execution.cache.unstored import warnings_about
from agentflow.execution.fingerprints.part_names import code_part, is_package_part, name_in, package_part
from agentflow.task_output.task_warnings import MIXED

INTENDED, CHANGED, WRITTEN, OTHER = (
    ReasonKind.INTENDED,
    ReasonKind.CHANGED,
    ReasonKind.WRITTEN,
    ReasonKind.OTHER,
)


@pytest.mark.parametrize(
    ("stored", "kind", "variable"),
    [
        ("it has cache=False", INTENDED, ""),
        ("it returned None and wrote no file, so it is called for its effect", INTENDED, ""),
        ("it returned a workflow, whose tasks are cached instead", INTENDED, ""),
        ("it appends to out/rows.csv", INTENDED, ""),
        ("it waits for 'fetch', which is not cached", INTENDED, ""),
        ("it ran without the results of some dependencies", INTENDED, ""),
        ("its run was retried with redefined code", INTENDED, ""),
        ("`rate` changed after the task was submitted", CHANGED, "rate"),
        ("`Model.fit` changed after the task was submitted", CHANGED, ""),
        ("Makefile changed after the task was submitted", CHANGED, ""),
        ("`seen` is changed by the call, and would not be by a cached result", WRITTEN, "seen"),
        ("its item cannot be compared", OTHER, ""),
    ],
)
def test_a_reason_that_a_release_stored_keeps_its_meaning(stored, kind, variable):
    assert classify(stored) == (kind, variable)


def test_a_reason_is_not_intended_because_it_begins_like_one_that_is():
    assert classify("it returned a generator, which cannot be pickled").kind is OTHER


def test_a_reason_keeps_its_kind_whatever_it_names():
    path = "a\n{b} changed after the task was submitted"
    assert classify(reasons.APPENDS.format(path=path)).kind is INTENDED


def test_parts_have_the_names_under_which_releases_stored_them():
    assert (code_part("rate"), package_part("numpy")) == ("`rate`", "the version of numpy")
    assert name_in("`rate`") == "rate"
    assert is_package_part("the version of numpy")
    assert not is_package_part("`rate`")


def test_a_reworded_reason_keeps_its_kind(monkeypatch):
    template = "meanwhile there is another {part}"
    monkeypatch.setitem(reasons._KINDS, template, CHANGED)
    (warning,) = warnings_about(lambda: 1, template.format(part=code_part("rate")), set())
    assert warning.classes == MIXED
    assert 'ignore="rate"' in warning.text
