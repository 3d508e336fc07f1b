"""A module of the user's with state, which the scenes of input_scenes.py change."""

import functools
import uuid
from pathlib import Path

TENANT = uuid.UUID(int=0, version=4)


def tenant():
    return TENANT.int


@functools.cache
def rate_in(path):
    return int(Path(path).read_text())
