"""A pytest plugin for the mark `ci_cases(count)`, which leaves that many cases of a test in CI and marks the others `slow`."""

from collections import Counter, defaultdict

import pytest


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "ci_cases(count): `.ci/run` has so many varied cases of this test, and the others are slow"
    )


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items):
    cases_by_test = defaultdict(list)
    for item in items:
        is_left_out = item.get_closest_marker("slow") or item.get_closest_marker("long")
        if item.get_closest_marker("ci_cases") and not is_left_out:
            cases_by_test[item.parent, item.originalname].append(item)
    for cases in cases_by_test.values():
        for case in set(cases) - set(most_varied(cases, count_of(cases[0]))):
            case.add_marker(pytest.mark.slow)


def count_of(case):
    match case.get_closest_marker("ci_cases").args:
        case (int(count),) if count >= 1 and hasattr(case, "callspec"):
            return count
    raise pytest.UsageError(
        f"{case.nodeid}: write ci_cases(3), or another count from 1, on a parametrized test"
    )


def most_varied(cases, count):
    """Return some cases: the first, and then each time the first one whose arguments have been chosen least often.

    So three cases of `[threads, processes, home] x [a, b, c]` have every place and every letter.
    """
    remaining = {case: arguments_of(case) for case in cases}
    chosen, uses = [], Counter()
    while remaining and len(chosen) < count:
        case = min(remaining, key=lambda each: sum(uses[argument] for argument in remaining[each]))
        uses.update(remaining.pop(case))
        chosen.append(case)
    return chosen


def arguments_of(case):
    """Return a key for each argument. Values other than texts and numbers may be unhashable, and count by identity."""
    return [
        (name, value if isinstance(value, str | int | float) else id(value))
        for name, value in case.callspec.params.items()
    ]
