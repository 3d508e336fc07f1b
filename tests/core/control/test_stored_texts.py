"""Commands and tables store some reasons as text. The texts that releases have stored keep their meaning."""

from agentflow.core.control.limits.gate import HeldUp, describe_holder
from agentflow.core.control.placement import REMOVED
from agentflow.core.control.poison import is_about_deaths, poison_message, went_silent

SILENT = "no heartbeat for 10.00 s, though its connection is open"
ENDED = "its connection ended 1.50 s ago"


def test_a_silent_worker_is_told_from_one_that_died():
    assert went_silent(SILENT)
    assert not went_silent(ENDED)


def test_the_error_of_a_poison_task_says_how_its_last_worker_was_lost():
    assert is_about_deaths(f"3 workers died while they ran 't', the last one w1 ({ENDED})")
    died, silent = (poison_message("t", 3, "w1", reason) for reason in (ENDED, SILENT))
    assert (is_about_deaths(died), went_silent(died)) == (True, False)
    assert (is_about_deaths(silent), went_silent(silent)) == (False, True)


def test_a_removed_worker_has_the_reason_that_releases_stored():
    assert REMOVED == "removed"


def test_a_held_lock_is_told_from_a_database_that_does_not_answer():
    for reason in ("lock held by etl (token 7)", describe_holder("etl", 7), describe_holder("etl", None)):
        assert HeldUp(0.0, 1.0, reason).has_holder
    assert not HeldUp(0.0, 1.0, "unknown whether it is free: the lock database is down").has_holder
