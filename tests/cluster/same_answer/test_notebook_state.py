"""A task sees the notebook's classes, globals, generators and settings as a loop in the notebook does."""


def test_a_map_gives_what_a_loop_gives(way):
    assert way.map(pow, range(7), exp=2) == [each**2 for each in range(7)]
