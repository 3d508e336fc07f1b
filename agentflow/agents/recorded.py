"""Answers from a record: an agent says what the agent of its name said before.

Law: the same question gets the same answer after the same time. A question that was asked several times gets the answers in
their order, and then the last one again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

from agentflow.core.agents.messages import AgentMessage
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.runtime.trace import canonical

if TYPE_CHECKING:
    import pandas as pd

__all__ = ["RecordedAnswers"]


class _Answer(NamedTuple):
    """What was said, after how many seconds, and how."""

    content: Any
    seconds: float
    failed: bool
    in_parts: bool


class RecordedAnswers:
    """A handler that answers from a table of `frames.mail()`.

    Parameters
    ----------
    agent : str
        Whose answers.
    mail : DataFrame
        The table.
    """

    def __init__(self, agent: NodeId, mail: pd.DataFrame) -> None:
        self._agent = agent
        self._answers: dict[bytes, list[_Answer]] = {}
        self._asked: WeakKeyDictionary[asyncio.AbstractEventLoop, Counter[bytes]] = WeakKeyDictionary()
        """How often each question was asked, by loop: a simulation that is made again has another one."""
        rows: list[Any] = list(mail.itertuples())
        questions = {row.id: row for row in rows if row.to == agent}
        for row in rows:
            question = questions.get(row.in_reply_to) if row.from_ == agent else None
            if question is not None:
                answer = _Answer(
                    row.content,
                    float(row.time_s - question.time_s),
                    row.msg_type == "error",
                    "/part/" in row.id,
                )
                self._answers.setdefault(_key(question.msg_type, question.content), []).append(answer)
        if not self._answers:
            raise InvalidConfig(f"in this table {agent!r} answers nothing", field="mail")

    async def __call__(self, message: AgentMessage) -> Any:
        """Answer as it was answered."""
        key = _key(message.msg_type, message.content)
        known = self._answers.get(key)
        if known is None and not message.requires_response:
            return None
        if known is None:
            raise LookupError(f"in the record nobody asked {self._agent} this: {message.content!r}")
        asked = self._asked.setdefault(asyncio.get_running_loop(), Counter())
        answer = known[min(asked[key], len(known) - 1)]
        asked[key] += 1
        if answer.in_parts:
            return _in_parts(answer)
        await asyncio.sleep(answer.seconds)
        if answer.failed:
            raise RuntimeError(answer.content)
        return answer.content


async def _in_parts(answer: _Answer) -> AsyncGenerator[Any]:
    await asyncio.sleep(answer.seconds)
    for part in answer.content:
        yield part


def _key(msg_type: str, content: Any) -> bytes:
    return canonical((str(msg_type), content))
