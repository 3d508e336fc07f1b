"""The outcome of one call."""

from concurrent.futures import ThreadPoolExecutor

from agentflow.executors.base import perform


def test_a_coroutine_that_raises_leaves_no_value_for_an_engine_to_pickle():
    async def divide():
        return 1 / 0

    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(perform, divide).result()
    assert (outcome.value, type(outcome.error)) == (None, ZeroDivisionError)
