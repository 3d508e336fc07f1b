"""Generated programs on fixed seeds. Even seeds run as scripts, and odd ones in IPython.

On a home and on Dask, one of the seeds has a second program. On Dask, the other passes futures as arguments.
"""

import pytest


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("on", "first", "count"), [("threads", 0, 25), ("processes", 0, 6), ("home", 2, 2), ("dask", 7, 2)]
)
def test_programs_give_the_answers_of_a_plain_loop(campaign, on, first, count):
    assert (
        campaign("--on", on, "--seeds", f"{first}:{first + count}") == f"{count} of {count} programs passed\n"
    )
