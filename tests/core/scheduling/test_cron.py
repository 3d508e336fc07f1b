"""Lines of cron: which times they name."""

import datetime as dt

import pytest

import agentflow as af
from agentflow.core.scheduling.cron import Cron

FRIDAY = dt.datetime(2026, 12, 25, 12, 0)


def times(line, count=3, start=FRIDAY):
    found, at = [], start
    for _ in range(count):
        at = Cron(line).after(at)
        found.append(at.strftime("%a %d.%m.%y %H:%M"))
    return found


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("* * * * *", ["Fri 25.12.26 12:01", "Fri 25.12.26 12:02", "Fri 25.12.26 12:03"]),
        ("*/25 * * * *", ["Fri 25.12.26 12:25", "Fri 25.12.26 12:50", "Fri 25.12.26 13:00"]),
        ("5/30 8-9 * * *", ["Sat 26.12.26 08:05", "Sat 26.12.26 08:35", "Sat 26.12.26 09:05"]),
        ("0 12 * * 5", ["Fri 01.01.27 12:00", "Fri 08.01.27 12:00", "Fri 15.01.27 12:00"]),
        ("0 0 * * sun", ["Sun 27.12.26 00:00", "Sun 03.01.27 00:00", "Sun 10.01.27 00:00"]),
        ("0 0 * * 7", ["Sun 27.12.26 00:00", "Sun 03.01.27 00:00", "Sun 10.01.27 00:00"]),
        ("0 6 31 * *", ["Thu 31.12.26 06:00", "Sun 31.01.27 06:00", "Wed 31.03.27 06:00"]),
        ("0 6 1 * mon", ["Mon 28.12.26 06:00", "Fri 01.01.27 06:00", "Mon 04.01.27 06:00"]),
        ("0 6 1,15 feb-mar *", ["Mon 01.02.27 06:00", "Mon 15.02.27 06:00", "Mon 01.03.27 06:00"]),
        ("0 0 29 2 *", ["Tue 29.02.28 00:00", "Sun 29.02.32 00:00", "Fri 29.02.36 00:00"]),
        ("*/60 */24 * * *", ["Sat 26.12.26 00:00", "Sun 27.12.26 00:00", "Mon 28.12.26 00:00"]),
        ("0 6 30 2 mon", ["Mon 01.02.27 06:00", "Mon 08.02.27 06:00", "Mon 15.02.27 06:00"]),
        ("0 6 L * *", ["Thu 31.12.26 06:00", "Sun 31.01.27 06:00", "Sun 28.02.27 06:00"]),
        ("@Monthly", ["Fri 01.01.27 00:00", "Mon 01.02.27 00:00", "Mon 01.03.27 00:00"]),
    ],
)
def test_a_line_names_its_times(line, expected):
    assert times(line) == expected


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("", "has five fields"),
        ("0 6 * *", "has five fields"),
        (600, "has five fields"),
        ("0 24 * * *", "no valid hour: '24'"),
        ("0 6 * * mo", "no valid weekday: 'mo'"),
        ("0 6-5 * * *", "ends before it begins"),
        ("*/0 * * * *", "no valid minute: '0'"),
        ("-5 * * * *", "no valid minute: ''"),
        ("0 0 * * */mon", "no valid weekday: 'mon' is not a step"),
        ("0 0 0 * * *", "has five fields"),
        ("0 0 */31 2 5#5", "no year has"),
        ("0 0 30 2 *", "no year has"),
    ],
)
def test_a_line_that_names_none_says_what_is_wrong(line, why):
    with pytest.raises(af.InvalidConfig, match=why):
        Cron(line)
