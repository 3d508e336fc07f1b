"""Generated programs on fixed seeds. Even seeds run as scripts, and odd ones in IPython.

On a home and on Dask, one of the seeds has a second program. On Dask, the other passes futures as arguments.
"""

import pytest


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("on", "first", "count"), [("threads", 0, 20), ("processes", 0, 5), ("home", 2, 2), ("dask", 7, 2)]
)
def test_programs_give_the_answers_of_a_plain_loop(campaign, on, first, count):
    assert (
        campaign("--on", on, "--seeds", f"{first}:{first + count}") == f"{count} of {count} programs passed\n"
    )


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.timeout(900)
@pytest.mark.parametrize("arguments", ["--seeds 12,30,36", "--on processes --seeds 2", "--maps --seeds 124"])
def test_maps_with_batch_size_give_those_answers_too(campaign, arguments):
    assert campaign("--batched", *arguments.split(), "--shrink", 0).endswith(" programs passed\n")
