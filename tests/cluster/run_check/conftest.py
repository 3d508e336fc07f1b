"""Fixtures for the tests of `Run.check`."""

import calendar

import pytest


@pytest.fixture
def to_sunday():
    """Changes a setting inside a library, which neither processes nor the cache see."""
    yield lambda: calendar.setfirstweekday(calendar.SUNDAY)
    calendar.setfirstweekday(calendar.MONDAY)
