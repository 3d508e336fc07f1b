"""A pytest plugin that fails a test if agentflow's loop or one of its threads logs an exception.

They catch exceptions in order to keep running, so a bug there would otherwise pass unseen. A test that causes one on purpose
names it with `pytest.mark.logs_exception`.
"""

import logging
import re
import threading
from collections import deque

import pytest

CALLBACK_LOGGERS = ("asyncio", "concurrent.futures")
"""The standard library logs the exceptions of our callbacks here."""


class Collector(logging.Handler):
    """Keeps the text of each record. The record itself would keep the traceback's variables alive."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.texts = deque()

    def emit(self, record):
        # A simulation runs on the test's own thread, and reports a node's exception through `check`.
        if not record.exc_info or threading.current_thread() is threading.main_thread():
            return
        is_our_callback = record.name in CALLBACK_LOGGERS and record.threadName.startswith("agentflow")
        if is_our_callback or record.name.partition(".")[0] == "agentflow":
            self.texts.append(f"{record.threadName}: {self.format(record)}")

    def take(self):
        return [self.texts.popleft() for _ in range(len(self.texts))]


collector = Collector()


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "logs_exception(*patterns): may log exceptions whose message or traceback matches one"
    )
    logging.root.addHandler(collector)
    config.add_cleanup(lambda: logging.root.removeHandler(collector))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    try:
        result = yield  # first, because closing a fixture's cluster may log too
    finally:
        texts = collector.take()
    patterns = [each for marker in item.iter_markers("logs_exception") for each in marker.args]
    if unexpected := [text for text in texts if not any(re.search(each, text) for each in patterns)]:
        pytest.fail(f"unexpected exceptions in the log: {len(unexpected)}\n{unexpected[0]}", pytrace=False)
    return result
