"""An axis shows all of its time once, fills its room, and gives it to what happens."""

import itertools
import random

import pytest

from agentflow.notebook.pictures.time_axis import MIN_MESSAGE_PX, axis


@pytest.mark.parametrize("seed", range(40))
def test_an_axis_covers_its_time_once_fills_its_room_and_has_one_scale(seed):
    rng = random.Random(seed)
    long, room = 10 ** rng.uniform(-3, 4), rng.uniform(100, 1400)
    begins = [5.5 + rng.random() * long for _ in range(rng.randrange(80))]
    happenings = [(at, at + rng.choice([0, 0.001, 0.1, rng.random() ** 4]) * long) for at in begins]
    bands = axis(5.5, 5.5 + long, happenings, room, rng.choice([1, 5]))
    pieces = [piece for band in bands for piece in band.pieces]
    assert (pieces[0].start, pieces[-1].end) == (5.5, 5.5 + long)
    assert all(a.end == b.start for a, b in itertools.pairwise(pieces))
    for band in bands:
        assert band.right == pytest.approx(room)
        scales = [each.wide / (each.end - each.start) for each in band.pieces if not each.quiet]
        assert not scales or max(scales) <= min(scales) * 1.01
    for at in begins:
        assert sum(band.holds(at) for band in bands) == 1


def test_quiet_time_is_narrow_and_messages_are_slopes():
    [band] = axis(0, 30, [(1.0, 1.005), (1.006, 1.01), (29.0, 29.004)], 800)
    assert sum(piece.wide for piece in band.pieces if piece.quiet) < 0.16 * 800
    assert band.x(1.005) - band.x(1.0) >= MIN_MESSAGE_PX


def test_many_bursts_take_more_bands_rather_than_steep_arrows():
    happenings = [(i + 0.0, i + 0.01) for i in range(60)]
    bands = axis(0, 60, happenings, 800)
    assert len(bands) > 1
    band = bands[1]
    begin = next(a for a, b in happenings if band.holds(a) and band.holds(b))
    assert band.x(begin + 0.01) - band.x(begin) >= MIN_MESSAGE_PX * 0.8


def test_a_place_on_the_axis_is_the_instant_that_is_drawn_there():
    [band] = axis(0, 30, [(1.0, 1.005), (29.0, 29.004)], 800)
    for at in (0.0, 0.4, 1.003, 17.0, 29.001, 30.0):
        assert band.time(band.x(at)) == pytest.approx(at)


def test_ticks_are_round_and_stand_apart():
    [band] = axis(0.2, 0.9, [(0.218823, 0.224), (0.6012, 0.611)], 900)
    ticks = band.ticks()
    assert all(len(tick.label) <= 8 and tick.label.endswith(" ms") for tick in ticks)
    assert all(b.x - a.x >= 50 for a, b in itertools.pairwise(ticks))


@pytest.mark.parametrize("sent", [0.0, 0.5, 0.99])
def test_one_message_and_a_long_wait_leave_most_of_the_width_to_the_message(sent):
    [band] = axis(0, 1, [(sent, sent), (sent, sent + 0.01)], 800)
    assert band.x(sent + 0.01) - band.x(sent) > 600
