"""Agents that exchange messages: `AgentCommunication` on the kernel's bus, a cluster or a simulation.

The protocol is the pure state machine in `agentflow.core.agents`. This package connects it to user code. Start with
`agent`: `AgentCommunication` has the public methods, and delegates to these collaborators:

- `node`: `AgentNode`, the agent's node on the bus: its current state machine, and whether it is up, down or closed.
- `outbox`: `Outbox` validates outgoing messages and passes them to the state machine in order.
- `requests`: `Requests` sends requests and retries refused ones. Callers wait on a `Call` (`call`) or read a `Stream`
  (`stream`).
- `handlers`: `Handlers` maps message types and subjects to functions. `recorded` serves recorded replies.
- `consumer`: `Consumer` runs the handlers, the synchronous ones in a `HandlerThread` (`thread`).
- `activities`: `Activities` runs the background coroutines of `start`. `definition` recognises an edited one.

A `Bus` (`bus`) carries the messages: `LiveBus` (`live`) in real time, `VirtualBus` in a simulation.

The package `proxies` lets tasks in other processes use an agent. It has its own guide.

Three modules read the trace: `frames` makes tables, `audit` writes a SQLite file, and `mail_facts` feeds the checker.
"""
