"""The pure state machines that make all decisions, and the events and effects that they exchange with their host.

Nothing here reads a clock, uses unseeded randomness, starts a thread or opens a file or socket, so the
simulator runs exactly the code that runs on a live cluster. Start with `machine.py`: it defines the
`Machine` protocol, the events and the effects.

One turn of a machine:

1. The host (`agentflow.runtime`) calls `handle(event, now)`: a message was `Received`, the `deadline` has
   passed (`Woken`), the local user made a request (`Local`), a write is durable (`Persisted`), or work has
   `Finished`.
2. The machine updates its state and collects effects.
3. The host calls `ready()` and performs the effects: `Send`, `Persist`, `Execute`, `Answer`, `Note`.

The packages, from the bottom up:

- `raft`: the replicated log, which gives every master the same sequence of commands.
- `control`: the replicated state machine that applies those commands to runs, tasks, workers and keys.
- `nodes`: the machines of masters, workers and clients, which connect both to the network.
- `agents`: the machine of an agent with a mailbox.
- `scheduling`: workflows, and the standalone task queue and worker registry.
- `custom_nodes`: the machine that runs a user's class with callbacks.
- `values`: examining and copying the user's values.

The modules beside them:

- `leases` defines what the trace records about locks.
- `policy` has the constants for task priorities and worker load.
- `task_ids` parses and builds the ids of tasks.
- `record` is one entry of the trace, and `origin` the git commit of a workflow.
"""
