"""Converts failures to plain data for an error reply, and back to exceptions at the requester.

Invariant: the conversion preserves whether a failure is definite. A refusal means that no handler saw the
message; `RemoteError` means that one did, and raised.
"""

from __future__ import annotations

from typing import Any

from agentflow import errors
from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.errors.text_secrets import mask_secrets
from agentflow.ids import NodeId


def failure(kind: str, agent: NodeId, detail: Any = None) -> dict[str, Any]:
    """Return the content of an error reply.

    Parameters
    ----------
    kind : str
        `failed`, `unhandled`, `expired` or `mailbox full`.
    agent : str
        The agent that reports the failure.
    detail : plain data
        For `failed`, the report of the exception; for `unhandled`, the message's subject or type.
    """
    return {"error": kind, "agent": agent, "detail": detail}


def content_summary(message: AgentMessage) -> Any:
    """Return a message's content or, for an error reply, a one-line description of the error.

    Examples
    --------
    >>> content_summary(AgentMessage(MessageType.ERROR, failure("failed", "b", {"error": "ValueError: no", "traceback": "..."})))
    'ValueError: no'
    """
    content = message.content
    if message.msg_type is not MessageType.ERROR or not isinstance(content, dict) or "error" not in content:
        return content
    detail = content.get("detail")
    return detail["error"] if isinstance(detail, dict) and "error" in detail else content["error"]


def refusal(kind: str, agent: NodeId, request: str, detail: Any = None) -> errors.Refused:
    """Return the exception for a message that no handler saw.

    Examples
    --------
    >>> refusal("mailbox full", "b", "a/1")
    MailboxFull('the mailbox of b is full, so it rejected a/1; retry later')
    """
    facts = {"agent": agent, "request": request}
    if kind == "mailbox full":
        return errors.MailboxFull(
            f"the mailbox of {agent} is full, so it rejected {request}; retry later", **facts
        )
    if kind == "expired":
        return errors.Expired(
            f"{request} expired before {agent} could handle it; send it with a longer ttl", **facts
        )
    if kind == "unhandled":
        return errors.NoResponders(
            f"{agent} has no handler for {detail}; add one with @agent.on({str(detail)!r})", **facts
        )
    return errors.NoResponders(
        f"there is no agent {agent!r} to answer; start it, or ask another one", **facts
    )


def busy_timeout(
    late: errors.RequestTimeout, question: AgentMessage, in_progress: AgentMessage
) -> errors.RequestTimeout:
    """Return the error for a request that timed out in the mailbox, naming the message that blocked it."""
    agent = question.to
    why = f"it has not started, because it is still handling {in_progress.id} from {in_progress.from_}"
    if in_progress.conversation == question.conversation:
        why += f", which may be waiting for {question.from_} in turn"
    return errors.RequestTimeout(
        f"{agent} did not answer {question.id} in time: {why}. Let {agent} handle several messages at once with "
        "parallel=, or allow more with timeout_ms",
        **late.__dict__,
    )


def reply_or_error(reply: AgentMessage) -> AgentMessage | errors.AgentflowError:
    """Return a reply unchanged or, if it is an error reply, the matching exception."""
    if reply.msg_type is not MessageType.ERROR:
        return reply
    content = reply.content if isinstance(reply.content, dict) else {}
    kind, agent, request = content.get("error"), reply.from_, reply.in_reply_to or ""
    if kind in ("mailbox full", "expired", "unhandled"):
        return refusal(kind, agent, request, content.get("detail"))
    report = content.get("detail") if kind == "failed" else reply.content
    words = report.get("error") if isinstance(report, dict) and "error" in report else report
    message = f"the handler of {agent} failed on {request}: {mask_secrets(str(words))}"
    return errors.RemoteError(message, report=report, agent=agent, request=request)
