"""The time left of a job of several runs is estimated on good ground or not at all."""

from agentflow.observe.waiting.finish_rate import FinishRate


def guesses(ends, step=0.25):
    """Watch tasks end at these times; give (time, guess, truth) at every look."""
    left, found = FinishRate(0.0, ended=0), []
    for look in range(1, int(max(ends) / step) + 1):
        now = look * step
        ended = sum(end <= now for end in ends)
        left.note(now, ended)
        found.append((now, left.estimate(now, len(ends) - ended), max(ends) - now))
    return found


def test_there_is_no_guess_before_some_tasks_have_ended():
    found = guesses([10.0, 20.0, 30.0, 40.0])
    assert all(estimate is None for now, estimate, _ in found if now < 30)
    assert [estimate for now, estimate, _ in found if now == 30] == [10.0]


def test_a_steady_run_is_guessed_well():
    for now, estimate, truth in guesses([0.01 * task for task in range(1, 3001)]):
        assert now < 1 or not truth or abs(estimate - truth) < 0.1 * truth + 0.3


def test_waves_of_equal_tasks_are_guessed_from_whole_waves():
    found = guesses([1.0 + task // 16 for task in range(160)])
    assert all(estimate is None or abs(estimate - truth) <= 1.01 for _, estimate, truth in found if truth)


def test_a_slow_last_task_is_not_said_to_end_at_once_for_a_minute():
    found = guesses([0.01 * task for task in range(1, 1000)] + [70.0])
    wrong = [now for now, estimate, truth in found if estimate is not None and truth > 5 and estimate < 1]
    assert len(wrong) * 0.25 <= 1.0


def test_a_slow_tail_is_guessed_from_the_tail():
    found = guesses([0.01 * task for task in range(1, 1000)] + [10.0 + 5 * task for task in range(1, 21)])
    assert [(estimate, truth) for now, estimate, truth in found if now == 60.0] == [(50.0, 50.0)]


def test_tasks_that_run_again_begin_a_new_count():
    left = FinishRate(0.0, ended=100)
    left.note(5.0, 60)
    left.note(15.0, 80)
    assert left.estimate(15.0, left=20) == 10.0


def test_the_last_wave_of_slow_calls_is_not_said_to_end_in_a_second():
    found = guesses([8.0] * 16 + [16.0] * 16 + [24.0] * 4)
    assert all(estimate is None or estimate >= truth / 2 for _, estimate, truth in found)


def test_a_standstill_does_not_lower_the_rate():
    rate = FinishRate(0.0, ended=0)
    rate.note(2.0, 20)
    rate.skip(60.0)
    rate.note(64.0, 40)
    assert rate.estimate(64.0, left=100) == 10.0
