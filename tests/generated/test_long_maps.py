"""Long maps of brief calls on fixed seeds, which were chosen to have many traits in few items."""

import re

import pytest
from slow_cases import with_smoke

SEEDS = {"threads": [68, 106, 111, 266, 1391], "processes": [400], "home": [463]}


def arguments(on, seeds):
    return "--maps", "--on", on, "--seeds", ",".join(map(str, seeds)), "--as", "script"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("on", "seed"),
    with_smoke([(on, seed) for on, seeds in SEEDS.items() for seed in seeds], ("threads", 68)),
)
def test_each_item_of_a_long_map_behaves_as_if_it_ran_alone(campaign, on, seed):
    assert campaign(*arguments(on, [seed]), "--shrink", 0) == "1 of 1 programs passed\n"


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("on", "seeds"), [("threads", "1,3,5"), ("processes", "412,3"), ("home", "1,2")])
def test_more_maps_behave_so_also_in_ipython(campaign, on, seeds):
    assert campaign("--maps", "--on", on, "--seeds", seeds).endswith(" programs passed\n")


def test_the_fixed_seeds_have_every_trait_fault_and_option(campaign):
    def features(source):
        return set(re.findall(r"trait == .*|\.\w+\(\)|reuse=\w+|\w+=|'\w+':", source))

    fixed = "".join(campaign(*arguments(on, seeds), "--print") for on, seeds in SEEDS.items())
    many = campaign("--maps", "--on", "processes", "--seeds", "0:100", "--print")
    assert features(many) - features(fixed) == set()
