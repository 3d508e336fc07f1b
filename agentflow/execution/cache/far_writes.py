"""Lets a worker of Dask or Ray write a large result to the cache, so that the result does not pass through the program.

The worker writes only the value's file. The program decides whether it may be stored, and publishes or deletes it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.folder import folder_at
from agentflow.execution.cache.private_files import unlink
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.values import Packed, new_token, pack
from agentflow.execution.fingerprints.value_hash import combine_digests
from agentflow.ids import AttemptId
from agentflow.serialization.pickling import unpack
from agentflow.serialization.sent_classes import Classes, reading_inputs


class Written(NamedTuple):
    """A result's key, digest and token, what its pickle refers to, and the size of its file; 0 if it has none."""

    entry: Entry
    packed: Packed
    size: int


class FarFolder(msgspec.Struct, frozen=True):
    """A run's cache, as a job receives it.

    Attributes
    ----------
    path : str
        The folder.
    probe : str
        A file that exists while the job runs, if this machine sees that very folder.
    classes : bytes
        The pickled `RunKeys.classes`.
    keys : mapping
        The key of each attempt's result; empty if it has none.
    """

    path: str
    probe: str
    classes: bytes
    keys: Mapping[AttemptId, bytes]

    @property
    def is_seen(self) -> bool:
        """Whether this process may use the folder."""
        return os.access(self.probe, os.R_OK | os.W_OK)

    def close(self) -> None:
        """Delete the probe."""
        unlink(self.probe)

    def write(self, attempt: AttemptId, value: Any, in_use: Classes) -> Written | None:
        """Hash and write a result. Return None if the program must fetch it for that. `in_use` came with its call."""
        is_chunk_of_nones = type(value) is list and all(item is None for item in value)
        if is_chunk_of_nones:  # it is called for its effects
            return None
        folder, key = folder_at(self.path), self.keys[attempt]
        try:
            with reading_inputs(in_use):
                classes = unpack(self.classes)
            known = {id(cls): digest for digest, cls in classes.items()}
            data, code, _ = Surveyor(folder).of_value(value)
            # Other code and files have their digests in the program only.
            if not data or not all(id(piece) in known for piece in code):
                return None
            entry = Entry(key, combine_digests([data, *(known[id(piece)] for piece in code)]), new_token())
            packed = pack(value, known) if key else Packed([])
            size = folder.write_value(entry, packed.parts) if key else 0
            return Written(entry, Packed([], packed.versions, packed.classes), size)
        except Exception:  # a class's own code may raise anything; the program tries again, and reports it
            return None
