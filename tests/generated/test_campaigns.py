"""Generated programs on fixed seeds. Even seeds run as scripts, and odd ones in IPython."""

import pytest


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("on", "count"), [("threads", 50), ("processes", 12), ("home", 4), ("dask", 4)])
def test_programs_give_the_answers_of_a_plain_loop(campaign, on, count):
    assert campaign("--on", on, "--seeds", f"0:{count}") == f"{count} of {count} programs passed\n"
