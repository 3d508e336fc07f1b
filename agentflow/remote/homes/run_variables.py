"""Stores the environment variables of the programs that submit runs to a home.

Variables may be secrets. They are therefore kept only in the home's folder `variables`, which no backup includes, and only
while a stored run or an open program may need them. A run carries the name of its file, which says nothing of the contents.
"""

from __future__ import annotations

import bisect
import contextlib
import functools
import hashlib
import json
import logging
import os
import secrets
from collections.abc import Mapping
from typing import Final

from agentflow._util.system.janitor import MARK_VARIABLE
from agentflow._util.system.portable_files import make_folder
from agentflow.errors import Refused
from agentflow.execution.processes.run_code import code_in, unpack_code
from agentflow.executors.variables import OF_A_SESSION, variables_here
from agentflow.objects.folder_writes import write_failed, write_file
from agentflow.remote.homes.home import CLIENT_FILE, Home
from agentflow.remote.homes.home_clients import open_clients

VARIABLES: Final = "variables"

_log = logging.getLogger("agentflow")


def own_variables() -> dict[str, str]:
    """Return this process's variables, without the one that marks it as part of a worker."""
    variables = variables_here()
    variables.pop(MARK_VARIABLE, None)
    return variables


def lasting_digest(variables: Mapping[str, str]) -> str:
    """Return a digest of the variables on which imported modules may depend. It is as secret as they are."""
    return _digest({name: value for name, value in variables.items() if not OF_A_SESSION.fullmatch(name)})


def _digest(variables: Mapping[str, str]) -> str:
    return hashlib.blake2b(json.dumps(variables, sort_keys=True).encode(), digest_size=16).hexdigest()


class VariableWriter:
    """Stores the variables of a client. Threads share it without a lock; at worst, two write a file each."""

    def __init__(self, home: Home, client: str) -> None:
        self._folder = home.folder / VARIABLES
        self._client = client
        self._opened_with = lasting_digest(own_variables())
        self._names: dict[str, str] = {}

    def store(self) -> str:
        """Write the present variables unless they have a file, and return its name."""
        digest = _digest(variables := own_variables())
        name = self._names.get(digest) or f"{self._client}-{secrets.token_hex(8)}"
        if not os.path.exists(path := os.path.join(self._folder, name)):
            try:
                make_folder(self._folder)
                write_file(path, [json.dumps([variables, self._opened_with]).encode()], is_durable=True)
            except OSError as error:
                raise write_failed(str(self._folder), error) from error
            self._names[digest] = name
        return name


def read_variables(home: Home, name: str) -> tuple[dict[str, str], str] | None:
    """Return a run's variables, and the `lasting_digest` of those with which its program opened the home.

    The result is None if the home does not have them, as after a restore.
    """
    path = home.folder / VARIABLES / name
    try:
        variables, opened_with = json.loads(path.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        # Without its cause, which would quote the file.
        raise Refused(
            f"{path} with the run's environment variables is damaged; submit the work again"
        ) from None
    return variables, opened_with


def delete_unused_variables(home: Home) -> None:
    """Delete the variables of ended programs, unless a stored run refers to them."""
    try:
        _delete_unused(home)
    except OSError as error:  # the next program that closes the home tries again
        _log.debug("the unused variables in %s were not deleted: %s", home.folder, error)


def _delete_unused(home: Home) -> None:
    # In this order: a program that opens the home meanwhile has none of these files.
    files = list((home.folder / VARIABLES).glob(f"{CLIENT_FILE}-*"))
    clients = open_clients(home) if files else set()
    if not (files := [each for each in files if each.name.rpartition("-")[0] not in clients]):
        return
    payloads, name_in = _payloads_by_age(home), functools.cache(_name_in)
    for file in files:
        with contextlib.suppress(FileNotFoundError):  # another program has deleted it
            # The first run that was stored after the file usually refers to it.
            first = bisect.bisect(payloads, (file.stat().st_mtime_ns, ""))
            if all(name_in(payloads[at][1]) != file.name for at in range(first - len(payloads), first)):
                file.unlink()


def _payloads_by_age(home: Home) -> list[tuple[int, str]]:
    found = []
    with os.scandir(home.folder / "values") as entries:
        for entry in entries:
            if entry.name.startswith("payload-"):
                with contextlib.suppress(FileNotFoundError):  # its run was released
                    found.append((entry.stat().st_mtime_ns, entry.path))
    return sorted(found)


def _name_in(payload: str) -> str:
    """Return the name of the variables in the file of a run's calls, or ""."""
    with contextlib.suppress(FileNotFoundError), open(payload, "rb") as file:  # its run was released
        if (packed := code_in(file)) and (origin := unpack_code(packed).origin):
            return origin.variables
    return ""
