"""Numeric arguments are returned as plain numbers, or refused by name."""

import math
from datetime import timedelta

import numpy as np
import pytest

from agentflow._util import validate
from agentflow.errors import InvalidConfig


@pytest.mark.parametrize("check", [validate.integer, validate.number, validate.seconds])
@pytest.mark.parametrize("value", [None, True, "3", math.nan, math.inf, [3]])
def test_what_is_not_a_finite_number_is_refused_by_name(check, value):
    with pytest.raises(InvalidConfig, match="limit must be a") as caught:
        check("limit", value)
    assert caught.value.field == "limit"


def test_numbers_of_numpy_become_plain_numbers():
    found = validate.integer("n", np.int8(3)), validate.number("n", np.float32(0.5))
    assert [(each, type(each)) for each in found] == [(3, int), (0.5, float)]


def test_bounds_are_inclusive_unless_the_number_must_be_positive():
    assert [validate.number("loss", each, minimum=0, maximum=1) for each in (0, 1)] == [0, 1]
    assert validate.seconds("timeout", timedelta(0)) == 0
    assert validate.seconds("timeout", math.inf, allow_infinity=True) == math.inf
    with pytest.raises(InvalidConfig, match=r"> 0, not 0; use 1$"):
        validate.number("rate", 0, positive=True, hint="use 1")
