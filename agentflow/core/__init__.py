"""Everything that decides: pure machines, and the values that go in and come out of them.

Nothing here reads a clock, draws a random number of its own, starts a thread or opens a file or socket. So the
simulator runs exactly the code that runs on a live cluster. Read `machine.py` first: it has the two doors that every
machine has, and the list of events and effects.

One turn of a machine:

1. The host (`agentflow.runtime`) calls `handle(event, now)`: a message was `Received`, the `deadline` has come (`Woken`),
   the node's user asks something (`Local`), a write is durable (`Persisted`), work has `Finished`.
2. The machine changes its state and collects effects.
3. The host calls `ready()` and carries the effects out: `Send`, `Persist`, `Execute`, `Answer`, `Note`.

The packages, from the bottom up:

- `raft`: one order of commands, the same on every master.
- `control`: what the commands do to runs, tasks, workers and keys.
- `nodes`: the machines of masters, workers and clients, which put both on the network.
- `agents`: the machine of an agent with a mailbox.
- `scheduling`: workflows, and the public queue and registry of workers, which work without a cluster.

The modules beside them:

- `callbacks` makes a machine of a user's class with `on_message` and `on_timer`; `context` is the `ctx` that it gets.
- `stable` finds what changed in a node's `self.stable`, and `value_copies` copies values for that.
- `snapshots` records a value that may change, and `references` tells whether anybody else could change it.
- `policy` holds the numbers by which tasks wait and workers are chosen.
- `callback_errors` reports an exception in a user's callback; `callback_guard` is where a driver can stop one.
- `record` is one line of the trace.
"""
