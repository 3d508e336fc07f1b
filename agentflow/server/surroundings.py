"""Decides whether a process can give a run the folder, variables and packages of the program that submitted it.

Modules read these when they are imported, and keep what they have read. Therefore:

* Two programs share a process only if all its tasks so far had the folder and the lasting variables of both.
* A process follows the changes that one program makes between its runs, as that program's own modules do.
* Nothing changes while a task is running, and a package never changes its release.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Mapping

from agentflow._util.system.packages import Packages, installed_packages, packages_in_use
from agentflow.executors.run_folder import RUN_FOLDER
from agentflow.executors.variables import changes_between, follow_variables
from agentflow.remote.homes.run_variables import lasting_digest, own_variables
from agentflow.server.handover import reset_variables


@dataclasses.dataclass(frozen=True)
class Surroundings:
    """What a run gets from its program, apart from the user's modules; see `Origin`.

    `program` is empty if it is not known, and `opened_with` is as in `read_variables`.
    """

    program: str
    folder: str
    variables: Mapping[str, str] = dataclasses.field(repr=False)
    opened_with: str = dataclasses.field(repr=False)
    executable: str
    prefix: str
    packages: Packages

    @classmethod
    def here(cls, folder: str) -> Surroundings:
        """Return those of this process, in a given folder."""
        return cls("", folder, own_variables(), "", sys.executable, sys.prefix, packages_in_use())

    @functools.cached_property
    def lasting(self) -> str:
        """The `lasting_digest` of the variables."""
        return lasting_digest(self.variables)

    def is_of_program(self, other: Surroundings) -> bool:
        """Return whether both are known to belong to the same program."""
        return bool(self.program) and self.program == other.program


class Occupancy:
    """The surroundings in which a process has run tasks. The thread that launches owns it.

    Attributes
    ----------
    current : Surroundings
        Those of the last run, or at first those in which the process was started.
    generation : int
        Incremented whenever runs that were accepted earlier must be accepted again.
    """

    def __init__(self, start: Surroundings) -> None:
        self.current = start
        self.generation = 0
        self._packages = start.packages
        self._is_used = False
        self._has_followed = False

    def accepts(self, wanted: Surroundings, *, is_idle: bool) -> bool:
        """Return whether the process can run tasks in these surroundings."""
        current = self.current
        if wanted.prefix != current.prefix or not self._has_packages(wanted.packages):
            return False
        if not self._is_used:
            return current.lasting in (wanted.lasting, wanted.opened_with)
        if not is_idle and self._must_change(wanted):
            return False
        return wanted.is_of_program(current) or (self._is_alike(wanted) and not self._has_followed)

    def accept(self, wanted: Surroundings) -> None:
        """Record that the process runs tasks in these surroundings."""
        self._has_followed |= self._is_used and not self._is_alike(wanted)
        self.generation += self._must_change(wanted)
        self.current, self._is_used = wanted, True
        self._packages = {**wanted.packages, **self._packages}

    def note_installed(self) -> None:
        """Record the packages that were installed since the last run was submitted, which its tasks may import too."""
        if not (installed := installed_packages()).keys() <= self._packages.keys():
            self._packages = {**installed, **self._packages}

    def _has_packages(self, wanted: Packages) -> bool:
        """Return whether no package that the process may have imported has another release, or was uninstalled."""
        known = self._packages
        if wanted and known.keys() - wanted.keys() - installed_packages().keys():
            return False
        return all(known.get(name, release) == release for name, release in wanted.items())

    def _must_change(self, wanted: Surroundings) -> bool:
        return (wanted.folder, wanted.variables) != (self.current.folder, self.current.variables)

    def _is_alike(self, wanted: Surroundings) -> bool:
        return (wanted.folder, wanted.lasting) == (self.current.folder, self.current.lasting)


def move_into(wanted: Surroundings, last: Surroundings, *, is_same_program: bool) -> None:
    """Set the folder and the variables of this process, which runs no task.

    A program keeps the variables that its own calls have set, until it changes them itself.
    """
    if not is_same_program or wanted.folder != last.folder:
        RUN_FOLDER.move_to(wanted.folder)
    if is_same_program:
        follow_variables(changes_between(last.variables, wanted.variables))
    else:
        reset_variables(last.variables, wanted.variables)
