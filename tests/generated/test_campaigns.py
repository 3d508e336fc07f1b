"""Generated programs on fixed seeds. Even seeds run as scripts, and odd ones in IPython.

On a home and on Dask, one of the seeds has a second program. On Dask, the other passes futures as arguments.
"""

import pytest


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("on", "first", "count"),
    [
        pytest.param("threads", 0, 3, marks=pytest.mark.smoke),
        ("threads", 3, 17),
        pytest.param("processes", 0, 1, marks=pytest.mark.smoke),
        ("processes", 1, 4),
        ("home", 2, 2),
        ("dask", 7, 2),
    ],
)
def test_programs_give_the_answers_of_a_plain_loop(campaign, on, first, count):
    assert (
        campaign("--on", on, "--seeds", f"{first}:{first + count}") == f"{count} of {count} programs passed\n"
    )


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "arguments",
    [
        "--seeds 12,30,36",
        pytest.param("--on processes --seeds 2", marks=pytest.mark.smoke),
        "--maps --seeds 124",
    ],
)
def test_maps_with_batch_size_give_those_answers_too(campaign, arguments):
    assert campaign("--batched", *arguments.split(), "--shrink", 0).endswith(" programs passed\n")
