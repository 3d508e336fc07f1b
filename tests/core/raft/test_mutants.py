"""Every mutant still fits the core it is made for, so that none of them silently becomes the original."""

import importlib.util
from pathlib import Path

import in_batches  # noqa: F401 - enters its mutants
import pytest
import subtle  # noqa: F401 - enters its mutants
from catalogue import MUTANTS, SUBTLE


@pytest.mark.ci_cases(30)
@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_can_be_applied_and_differs_from_the_original(mutant):
    for module in mutant.modules:
        source = Path(importlib.util.find_spec(module).origin).read_text(encoding="utf-8")
        changed = mutant.mutate(module, source)
        assert changed != source
        compile(changed, module, "exec")


def test_every_classic_mistake_has_its_mutant():
    mistakes = {mutant.mistake for mutant in MUTANTS.values()}
    assert mistakes == {*range(1, 28), SUBTLE}
