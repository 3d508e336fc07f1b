"""Reads and validates the TOML configuration of `agentflow git serve`.

Secrets are never in the file or on the command line. The file names the files or environment variables
that hold them.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from agentflow._util.system.paths import path_of
from agentflow.core.scheduling.check_settings import hint
from agentflow.errors import InvalidConfig
from agentflow.git.addresses import Repository, basic, checked_path, read_url
from agentflow.user_files.text import read_text, syntax_advice, trimmed


class FlowSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The configuration of one workflow: its file, and the branches whose commits trigger it.

    Attributes
    ----------
    repository : str
        The owner and name, such as "data/flows".
    path : str
        The file's path from the repository's root.
    branches : tuple of str
        Branch names, in which `*` is a wildcard.
    arguments : dict
        The arguments for the file's function `flow`.
    """

    repository: str
    path: str
    branches: tuple[str, ...] = ("main",)
    arguments: dict[str, Any] = {}


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The schema of the file."""

    url: str
    workflows: dict[str, FlowSettings]
    secret_file: str = ""
    secret_env: str = ""
    token_file: str = ""
    token_env: str = ""
    state: str = ""
    poll_secs: float = 60.0
    keep_runs: int = 100


class GitSettings(msgspec.Struct, frozen=True):
    """The validated configuration of the service.

    Attributes
    ----------
    url : str
        The URL of Gitea or Forgejo.
    secret : bytes
        The key with which webhooks are signed.
    token : str
        The access token for reading repositories and setting commit statuses.
    state : Path
        The file that records which commits were run and which statuses are pending.
    poll_secs : float
        How often branches are polled for pushes whose webhook was missed.
    keep_runs : int
        How many finished runs are kept on the cluster, with their values.
    workflows : dict
        The workflows, by name.
    variables : tuple of str
        The environment variables that hold secrets.
    """

    url: str
    secret: bytes
    token: str
    state: Path
    poll_secs: float
    keep_runs: int
    workflows: dict[str, FlowSettings]
    variables: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"<GitSettings of {self.url}: {', '.join(self.workflows)}>"

    @property
    def repositories(self) -> tuple[str, ...]:
        """The repositories that contain the workflows."""
        return tuple(dict.fromkeys(flow.repository for flow in self.workflows.values()))

    def repository(self, name: str) -> Repository:
        """Return the URL and the credentials of a repository."""
        return Repository(f"{self.url}/{name}.git", basic("agentflow", self.token))

    def wanted(self, repository: str, branch: str) -> Iterator[str]:
        """Yield the workflows that run for commits to this branch."""
        for name, flow in self.workflows.items():
            if flow.repository == repository and any(fnmatchcase(branch, each) for each in flow.branches):
                yield name


def read_settings(path: str | os.PathLike[str]) -> GitSettings:
    """Read and validate the configuration file.

    Raises
    ------
    InvalidConfig
        If it is invalid. The message names the field.
    """
    file = path_of(path, "config").absolute()
    try:
        text = read_text(file, field="config")
    except OSError as error:
        raise InvalidConfig(f"{file} cannot be read: {error.strerror}", field="config") from None
    try:
        found = msgspec.convert(tomllib.loads(text), _File)
    except tomllib.TOMLDecodeError as error:
        raise InvalidConfig(
            f"{file} is not TOML: {error}{syntax_advice(text, error)}", field="config"
        ) from None
    except msgspec.ValidationError as error:
        raise InvalidConfig(f"{file}: {error}{_field_advice(str(error))}", field="config") from None
    try:
        return _checked(found, file)
    except InvalidConfig as error:
        raise InvalidConfig(f"{file}: {error}", field="config") from None


def _field_advice(message: str) -> str:
    """Return advice to append to msgspec's message about an invalid field."""
    if "got `str`" in message and re.match("Expected `(int|float)`", message):
        return "; write the number without quotes"
    unknown = re.search("unknown field `(.*?)`", message)
    if unknown is None:
        return ""
    word, is_in_workflow = unknown[1], "$.workflows" in message
    if word in ("secret", "token"):
        return "; secrets are read from secret_file or secret_env, and token_file or token_env"
    if is_in_workflow and word in _File.__struct_fields__:
        return "; move it above the first [workflows.NAME]"
    known = (FlowSettings if is_in_workflow else _File).__struct_fields__
    return f"{hint(word, known)} The fields are {', '.join(known)}"


def _checked(found: _File, file: Path) -> GitSettings:
    parts = urlsplit(found.url)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.username:
        raise InvalidConfig(f"url={found.url!r} must be where Gitea or Forgejo is, such as https://git.lab")
    if not found.workflows:
        raise InvalidConfig("it has no workflow; add a table [workflows.NAME]")
    if not 1.0 <= found.poll_secs <= 86_400.0:
        raise InvalidConfig(f"poll_secs={found.poll_secs:g} must be from 1 to 86400")
    if found.keep_runs < 1:
        raise InvalidConfig(f"keep_runs={found.keep_runs} must be at least 1")
    url = found.url.rstrip("/")
    return GitSettings(
        url=url,
        secret=_secret("secret", found.secret_file, found.secret_env, file).encode(),
        token=_secret("token", found.token_file, found.token_env, file),
        state=file.parent / path_of(found.state or f"{file.stem}.db", "state"),
        poll_secs=found.poll_secs,
        keep_runs=found.keep_runs,
        workflows={name: _flow(name, flow, url) for name, flow in found.workflows.items()},
        variables=tuple(filter(None, (found.secret_env, found.token_env))),
    )


def _flow(name: str, flow: FlowSettings, url: str) -> FlowSettings:
    try:
        if flow.repository.strip("/").count("/") != 1 or flow.repository != flow.repository.strip("/"):
            raise InvalidConfig(f"repository={flow.repository!r} must be OWNER/NAME")
        read_url(f"{url}/{flow.repository}.git")
        if not flow.branches or not all(flow.branches):
            raise InvalidConfig('branches must name at least one branch, such as ["main"]')
        return msgspec.structs.replace(flow, path=checked_path(flow.path))
    except InvalidConfig as error:
        raise InvalidConfig(f"workflows.{name}: {error}") from None


def _secret(name: str, file: str, variable: str, config: Path) -> str:
    """Read a secret from a file or an environment variable. An empty secret is rejected."""
    if bool(file) == bool(variable):
        raise InvalidConfig(f"give one of {name}_file and {name}_env, which say where the {name} is")
    if variable:
        found, where = os.environ.get(variable, ""), f"the variable {variable}"
    else:
        path = config.parent / path_of(file, f"{name}_file")
        where = str(path)
        try:
            found = read_text(path, field="config")
        except OSError as error:
            raise InvalidConfig(f"the {name} cannot be read from {path}: {error.strerror}") from None
    found = trimmed(found)
    if not found:
        raise InvalidConfig(f"the {name} in {where} is empty; everybody would know it")
    if "\0" in found or re.search("[\ud800-\udfff]", found):
        raise InvalidConfig(f"the {name} in {where} is not text, or mixes encodings; write it again in UTF-8")
    return found
