"""Makes the keys that calls had up to release 0.9, for a folder that such a release has written.

Those keys hash a call as it is spelled, with agentflow's wrappers. In the keys of 0.5 all parts of a client count, and up to
0.6 some extras do; see `ValueHash`. Some packages had other versions; see `package_versions`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from agentflow.core.scheduling import Call
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.key_forms import is_counted, split_item
from agentflow.execution.cache.numbering import CallNumbers, TaskCall
from agentflow.execution.cache.survey import Reach
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.versions import Versions
from agentflow.execution.fingerprints.calls import Fingerprint, Thorough
from agentflow.execution.fingerprints.package_versions import PackageVersion, former_versions, noting_versions
from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.execution.submission.repeats import Repeats
from agentflow.ids import TaskId


class FormerDigests(NamedTuple):
    """The `former_digests` of a `CallKey`, those among its `accepted_digests`, and its `built_at`."""

    own: tuple[bytes, ...] = ()
    accepted: tuple[bytes, ...] = ()
    built_at: float = 0.0


def former_key(digest: bytes, inputs: Sequence[bytes], item: bytes | None, position: int | None) -> bytes:
    """Return the key of a result, given one of the `FormerDigests` and the arguments of `KeyForm.key`."""
    if item and is_counted(item):
        item = digest_of(*split_item(item))
    if item and position is not None:
        item = digest_of(item, position)
    return digest_of(digest, inputs, item) if inputs or item else digest


class FormerKeys:
    """The former keys of some calls. The thread that made it owns it.

    It shares the `surveyor`, the `versions` and the `repeats` with the present keys.
    `renamed` has the `noting_versions` of all that the surveyor has hashed, and is added to.
    """

    def __init__(
        self,
        folder: CacheFolder,
        surveyor: Surveyor,
        versions: Versions,
        repeats: Repeats,
        salt: bytes,
        calls: Sequence[Call],
        renamed: set[PackageVersion],
    ) -> None:
        self._surveyor, self._versions, self._repeats, self._salt = surveyor, versions, repeats, salt
        self._numbers = CallNumbers(repeats.number_again)
        with noting_versions() as met:
            self._found = list(surveyor.thorough(calls))
        renamed |= met
        self._built_at = max((each.built_at for each in renamed), default=0.0)
        self._renamed = _WithFormerVersions(folder, calls) if renamed else None

    def digests(self, at: int, task: TaskCall, of_settings: Reach) -> FormerDigests:
        """Return the digests of the call at a position. Call this right after its present key was numbered."""
        fingerprint, _, code = self._found[at]
        if fingerprint.incomparable_reason:
            return FormerDigests()
        reaches = (of_settings, *map(self._surveyor.reach, code))
        fingerprint, fingerprinter, of_0_6 = self._surveyor.fingerprints(task.call, fingerprint, code)
        seed = task.seed + b"".join(reach.settings for reach in reaches)
        identity = fingerprint.data + seed + fingerprint.code
        number, _ = self._numbers.add(task.task, identity, task.takes, task.before, task.source)
        renamed = self._renamed.fingerprints(at, task.call, fingerprint, reaches) if self._renamed else []
        others = [self._numbered_again(task.task, each, seed) for each in (of_0_6, *renamed) if each]
        _, edits = self._versions.meet(task.call, fingerprinter, reaches)
        own, *accepted = (
            digest_of(self._salt, fingerprint.data + seed, each, number)
            for each in (fingerprint.code, *(edit.code for edit in edits))
        )
        return FormerDigests(
            (own, *filter(None, others)), tuple(accepted), self._built_at if renamed else 0.0
        )

    def _numbered_again(self, task: TaskId, call: Fingerprint, seed: bytes) -> bytes:
        """Return the digest for another fingerprint of a task. Calls that are equal today may have differed in it."""
        number = self._repeats.number_again(self._numbers.lineages[task] + call.data + call.code)
        return b"" if call.incomparable_reason else digest_of(self._salt, call.data + seed, call.code, number)

    def classes(self) -> dict[bytes, type]:
        """Return the classes that the surveyor has met, by their digests with the former versions of packages."""
        return self._renamed.classes(self._surveyor) if self._renamed else {}


class _WithFormerVersions:
    """Takes the fingerprints that calls have with the former versions of their packages."""

    def __init__(self, folder: CacheFolder, calls: Sequence[Call]) -> None:
        self._surveyor = Surveyor(folder)
        self._versions = Versions(folder, is_used=False)
        with former_versions():
            self._found: list[Thorough] = list(self._surveyor.thorough(calls))

    def fingerprints(
        self, at: int, call: Call, current: Fingerprint, reaches: Iterable[Reach]
    ) -> list[Fingerprint]:
        """Return the fingerprints of the call at a position. It has none if it has no such package."""
        fingerprint, _, code = self._found[at]
        if fingerprint.incomparable_reason:
            return []
        with former_versions():
            fingerprint, fingerprinter, of_0_6 = self._surveyor.fingerprints(call, fingerprint, code)
            if fingerprint == current:
                return []
            _, edits = self._versions.meet(call, fingerprinter, reaches)
        accepted = [fingerprint._replace(code=edit.code) for edit in edits]
        return [fingerprint, *filter(None, [of_0_6]), *accepted]

    def classes(self, of: Surveyor) -> dict[bytes, type]:
        with former_versions():
            return self._surveyor.classes(of)
