"""A pytest plugin that gives a failed test its timeout again, for its teardown and its retry.

pytest-timeout cancels the timer at a failure, in case a debugger starts. Whatever then waits for the thing that made the
test fail would block the run for ever, and the failure would never be reported.
"""

import pytest

SETTINGS = pytest.StashKey()


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item, settings):
    item.stash[SETTINGS] = settings
    return (yield)


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node):
    if SETTINGS in node.stash and not node.config.getoption("usepdb"):
        node.config.hook.pytest_timeout_set_timer(item=node, settings=node.stash[SETTINGS])
