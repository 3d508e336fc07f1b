"""Takes the fingerprints of calls for the cache, and keeps the `Reach` of their code."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Self

from agentflow.core.scheduling import Call
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.observing.hints import names_in
from agentflow.execution.cache.survey import KeySurvey, Reach, Survey
from agentflow.execution.fingerprints.calls import Fingerprint, Fingerprinter


class Surveyor(Fingerprinter):
    """Takes thorough fingerprints with `Survey`. The thread that made it owns it."""

    def __init__(self, folder: CacheFolder) -> None:
        super().__init__(is_thorough=True, hasher=lambda budget: KeySurvey(budget, folder))
        self._reaches: dict[int, Reach] = {}
        self._classes: dict[int, type] = {}

    def copy(self) -> Self:  # noqa: D102
        made = super().copy()
        for other in ("former", "with_extras"):
            if other in vars(self):
                setattr(made, other, getattr(self, other).copy())
        return made

    @functools.cached_property
    def former(self) -> Fingerprinter:
        """Takes the fingerprints for the keys of agentflow 0.5."""
        return Fingerprinter(
            is_thorough=True, hasher=self._hasher, has_whole_clients=True, counts_extras=True
        )

    @functools.cached_property
    def with_extras(self) -> Fingerprinter:
        """Takes the fingerprints for the keys of agentflow 0.6."""
        return Fingerprinter(is_thorough=True, hasher=self._hasher, counts_extras=True)

    def fingerprints(
        self, call: Call, current: Fingerprint, code: Sequence[Any]
    ) -> tuple[Fingerprint, Fingerprinter, Fingerprint | None]:
        """Return the fingerprint for a call's key, what took it, and that for its latest former key, given what `thorough` found."""
        whole = None
        if self.has_filtered_client(call, code):
            whole, _, _ = next(self.former.thorough([call]))
            is_comparable = not whole.incomparable_reason
            if is_comparable and any("cookies" in names_in(self.hash_of(piece)) for piece in code):
                return whole, self.former, None  # code that reads cookies depends on them
        if self.may_have_extras:
            with_extras, _, _ = next(self.with_extras.thorough([call]))
            if with_extras != current:
                if self._may_read_message_id(call, code):
                    return with_extras, self.with_extras, None
                return current, self, with_extras
        return current, self, whole

    def _may_read_message_id(self, call: Call, code: Sequence[Any]) -> bool:
        """Return whether a call holds a message of LangChain, whose random id counts for code that names it."""
        surveys = list(map(self.hash_of, code))
        installed = (name for part in (*surveys, *self._hash_data(call)[1]) for name in part.installed)
        has_message = any(name.startswith(b"langchain_core.messages") for name in installed)
        return has_message and any("id" in names_in(survey) for survey in surveys)

    def reach(self, code: Any) -> Reach:
        """Return what a piece of code reaches."""
        known = self._reaches.get(id(code))
        if known is None:
            survey = self.hash_of(code)
            assert isinstance(survey, Survey), "the hasher makes these"
            known = self._reaches[id(code)] = survey.reach(code, self.code_mark(code)[1])
            self._classes.update((id(cls), cls) for cls in survey.classes)
        return known

    def classes(self, of: Surveyor | None = None) -> dict[bytes, type]:
        """Return the user's classes in its reaches so far, or another's, by digest, except those that cannot be told apart."""
        found: dict[bytes, list[type]] = {}
        for cls in (of or self)._classes.values():
            hashed = self.hash_of(cls)
            digests = []
            if hashed.has_filtered_client:
                digests.append(self.former.code_mark(cls)[1])
            if hashed.may_have_extras:
                digests.append(self.with_extras.code_mark(cls)[1])
            digests.append(self.code_mark(cls)[1])  # last, since `class_digests` takes that one
            for digest in dict.fromkeys(digests):
                found.setdefault(digest, []).append(cls)
        return {digest: alike[0] for digest, alike in found.items() if digest and len(alike) == 1}
