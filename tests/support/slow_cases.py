"""Marks single cases of a test as slow or smoke, where they come from a table and are not written out in its decorator."""

import pytest


def with_slow(cases, *slow):
    """Return cases for `parametrize`, with the mark `slow` on some. A tuple has a value for each argument."""
    return with_mark(pytest.mark.slow, cases, slow)


def with_smoke(cases, *smoke):
    """Like `with_slow`, for the cases of a slow test that `.ci/run` has."""
    return with_mark(pytest.mark.smoke, cases, smoke)


def with_mark(mark, cases, chosen):
    cases = list(cases)
    assert all(each in cases for each in chosen), f"not all of {chosen} are among the cases"
    return [marked(each, mark) if each in chosen else each for each in cases]


def marked(case, mark):
    values = case if isinstance(case, tuple) else (case,)
    return pytest.param(*values, marks=mark)
