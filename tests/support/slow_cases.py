"""Marks single cases of a test as slow, where they come from a table and are not written out in its decorator."""

import pytest


def with_slow(cases, *slow):
    """Return cases for `parametrize`, with the mark `slow` on some. A tuple has a value for each argument."""
    cases = list(cases)
    assert all(each in cases for each in slow), f"not all of {slow} are among the cases"
    return [marked(each) if each in slow else each for each in cases]


def marked(case):
    values = case if isinstance(case, tuple) else (case,)
    return pytest.param(*values, marks=pytest.mark.slow)
