"""A client's command in a few words, for tables, pictures and errors."""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow._util.text import short_repr
from agentflow.core.control.commands import ClientCommand, KeyCas, KeyGet, KeySet, SubmitRun

__all__ = ["in_words", "key_call", "way_out"]


def in_words(command: ClientCommand) -> str:
    """Say what a command asks.

    Examples
    --------
    >>> in_words(KeySet("x", 1)), in_words(KeyGet("x")), in_words(KeyCas("x", 1, 2))
    ('set x = 1', 'get x', 'cas x: 1 → 2')
    """
    tag = str(command.__struct_config__.tag)
    if isinstance(command, KeyGet):
        return f"{tag} {command.key}"
    if isinstance(command, KeySet):
        return f"{tag} {command.key} = {short_repr(command.value, 40)}"
    if isinstance(command, KeyCas):
        return f"{tag} {command.key}: {short_repr(command.expected, 40)} → {short_repr(command.value, 40)}"
    if isinstance(command, SubmitRun):
        return f"{tag} {short_repr(command.name, 40)}"
    return tag


def key_call(command: ClientCommand) -> tuple[str, tuple[Any, ...]] | None:
    """Give the method of a client that makes this command on a key, and its arguments; None for other commands.

    Examples
    --------
    >>> key_call(KeyCas("x", 1, 2))
    ('cas', ('x', 1, 2))
    """
    if isinstance(command, KeySet | KeyGet | KeyCas):
        return str(command.__struct_config__.tag), msgspec.structs.astuple(command)
    return None


def way_out(command: ClientCommand) -> str:
    """Say what a command without an answer may have done, and how a person finds out."""
    if isinstance(command, KeyGet):
        return "Reading changes nothing, so ask again"
    if isinstance(command, KeySet | KeyCas):
        return f"It may have taken effect; read {command.key!r} to find out"
    if isinstance(command, SubmitRun):
        return "It may have taken effect; submit again with the same idempotency_key to find out"
    return "It may have taken effect; asking again does no harm"
