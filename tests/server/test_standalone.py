"""What a worker on a machine of its own says when it starts."""

import pytest

from agentflow.server.standalone import warn_if_locks_are_local


@pytest.mark.parametrize(
    ("locks", "lines"), [("sqlite:///locks.db", 1), ("postgresql+psycopg://db.lab/locks", 0), (None, 0)]
)
def test_a_worker_whose_locks_hold_on_one_machine_only_says_so(caplog, locks, lines):
    warn_if_locks_are_local("w1", locks)
    assert (
        caplog.text.count("w1 has its locks in a file, which workers on other machines do not see") == lines
    )
