"""A handler that serves an agent's recorded replies.

The same request gets the same reply after the same delay. A request that was recorded several times gets
its replies in order, and then the last one repeatedly.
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


class _Answer(NamedTuple):
    """A recorded reply and its delay."""

    content: Any
    seconds: float
    failed: bool
    in_parts: bool


class RecordedAnswers:
    """A handler that takes its replies from the result of `frames.mail()`.

    Parameters
    ----------
    agent : str
        The agent whose replies are served.
    mail : DataFrame
        The table.
    """

    def __init__(self, agent: NodeId, mail: pd.DataFrame) -> None:
        self._agent = agent
        self._answers: dict[bytes, list[_Answer]] = {}
        self._asked: WeakKeyDictionary[asyncio.AbstractEventLoop, Counter[bytes]] = WeakKeyDictionary()
        """How often each request was seen, per loop: a rewound simulation has a new loop, and starts from zero."""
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
                # The table has a missing value for an empty subject.
                subject = question.subject if isinstance(question.subject, str) else ""
                key = _key(question.msg_type, subject, question.content)
                self._answers.setdefault(key, []).append(answer)
        if not self._answers:
            raise InvalidConfig(f"the table has no answers from {agent!r}", field="mail")

    async def __call__(self, message: AgentMessage) -> Any:
        """Return or raise the recorded reply to a message."""
        key = _key(message.msg_type, message.subject, message.content)
        known = self._answers.get(key)
        if known is None and not message.requires_response:
            return None
        if known is None:
            raise LookupError(f"{self._agent} has no recorded answer to {message.content!r}")
        asked = self._asked.setdefault(asyncio.get_running_loop(), Counter())
        answer = known[min(asked[key], len(known) - 1)]
        asked[key] += 1
        if answer.in_parts:
            return _stream_parts(answer)
        await asyncio.sleep(answer.seconds)
        if answer.failed:
            raise RuntimeError(answer.content)
        return answer.content


async def _stream_parts(answer: _Answer) -> AsyncGenerator[Any]:
    await asyncio.sleep(answer.seconds)
    for part in answer.content:
        yield part


def _key(msg_type: str, subject: str, content: Any) -> bytes:
    return canonical((str(msg_type), subject, content))
