"""The agent protocol: messages, subjects, mailboxes, and `AgentMachine`, the state machine of one agent.

Everything here is pure: `now` is an argument, and the user's handlers run outside, in `agentflow.agents`.
The *handle* is the object there that drives a machine. Read `messages.py` first, then `machine.py`.

A request from agent a to agent b, and its reply:

1. a's handle passes an `Ask` to its machine. `AgentMachine._ask` sends the message and keeps a `Pending` request.
2. b's machine gets it in `_receive`. A forged or duplicate message becomes a dead letter; any other goes into the
   `Mailbox`. If that is full, the message's type decides which message is dropped.
3. `_hand_over` passes a batch of messages (`Mail`) to b's handle, which runs the handlers and reports `Done`.
4. `_finish` sends b's reply: the handler's return value, or an error (`error_replies.failure`).
5. a's machine finds the request in `_take_reply`, and passes its handle the reply or the matching exception
   (`error_replies.reply_or_error`). If no reply arrives in time, `_time_out` passes `RequestTimeout`.

Other modules: `handle_messages` (the messages between a handle and its machine), `directory` and
`subjects` (membership and subscriptions), `pending_requests`, `dead_letters`, `relayed` (messages that
masters relay between client processes), and `audit` (the stages of each message, read from the trace).
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
