"""Rotates the log of a home's node.

The subprocesses of tasks inherit the open file and would keep writing to a renamed one. So the log is copied and then
truncated, as by logrotate's `copytruncate`, and what is written between those two steps is lost.
"""

from __future__ import annotations

import gzip
import os
from pathlib import Path
from typing import Final

from agentflow._util.system.portable_files import open_descriptor
from agentflow.ids import NodeId
from agentflow.remote.homes.home import Home

LOG_BYTES: Final = 10_000_000

KEPT_LOGS: Final = 3
"""How many rotated logs of each node stay at a home that has a `keep_bytes`. Any other home keeps them all."""


def rotate_log(home: Home, node_id: NodeId, descriptor: int) -> None:
    """If a node's log is large, move its contents to the next `NAME.log.N.gz`. The node writes to it by `descriptor`."""
    log, status = home.log_of(node_id), os.fstat(descriptor)
    if status.st_size < LOG_BYTES or not os.path.samestat(
        status, log.stat()
    ):  # the user may have replaced it
        return
    older = home.rotated_logs(node_id)
    number = int(older[-1].name.split(".")[-2]) + 1 if older else 1
    rotated = log.with_name(f"{log.name}.{number}.gz")
    try:
        # Limited, because a program may write faster than this compresses.
        _compress(log, rotated, 4 * status.st_size)
    except OSError:
        rotated.unlink(missing_ok=True)
        raise
    os.truncate(descriptor, 0)
    os.lseek(descriptor, 0, os.SEEK_SET)  # on Windows, an inherited file is not in append mode
    if home.settings().keep_bytes is not None:
        for each in [*older, rotated][:-KEPT_LOGS]:
            each.unlink(missing_ok=True)


def _compress(log: Path, target: Path, max_bytes: int) -> None:
    with (
        log.open("rb") as source,
        open(target, "wb", opener=open_descriptor) as file,
        gzip.GzipFile(fileobj=file, mode="wb", compresslevel=1) as packed,
    ):
        while source.tell() < max_bytes and (chunk := source.read(1 << 20)):
            packed.write(chunk)
