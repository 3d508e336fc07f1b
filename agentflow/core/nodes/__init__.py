"""The state machines of the built-in nodes: `Master`, `Worker`, `Client`, and `Member` for a `RaftNode`.

Each is a `core.machine.Machine`: it receives events through `handle` and returns effects from `ready`. Read
`messages.py` first, which lists what they send to each other, then `worker.py`, then `master.py`.

The path of a client command:

1. `Client._local` numbers the command and sends an `Ask` to the presumed leader. The commands of
   `set_many` are bundled into `Asks`, and their replies into `Tells`.
2. `Master._ask` queues it as a `ClientOp`. A master that is not the leader replies with a `Redirect`.
3. At the end of the turn, `Master.ready` calls `_propose`, which puts everything queued into one Raft log entry.
4. Once a majority has stored the entry, `Master._apply` passes it to `Plane.apply` and sends the reply as a
   `Tell`. Followers apply it too, but may defer that until the log is idle; see `backlog.py`.
5. `Client._resolve` returns the reply to the user. If none arrives, the client resends the command under
   the same number. At the deadline, `Client._give_up` fails with `NoQuorum` (no effect) or `TimedOut` (the
   outcome is unknown).

Reading a key needs no log entry; see `KeyReads`. `compaction.py` decides when the log is truncated.

The path of an assignment to a worker, and of its result:

1. After each turn, `Leadership.dispatch` collects the plane's new assignments. `orders.orders_for` builds
   an `Order` for each attempt, and each worker receives its share in one `Orders` message.
2. `Worker._handle_orders` asks its host to run the attempts with `Execute`. The outcomes arrive as `Finished`.
3. `Worker.ready` sends the completions of one turn as a `Report`, which the leader appends to the log.
4. When that entry is applied, `Leadership.acknowledge` lets the worker discard the completions, and
   `RunFollowers` sends each client the `Progress` of its runs in one `Updates`; see `subscription.py`.

`joint_orders.py` makes one order of the tasks that share a call.
`first_failures.py` finds the failures that retries would hide from a run's clients.
`recalls.py` asks back unstarted work that stands in the way of a more urgent task. `lost_batches.py` keeps the tasks of a
dead process's batch from running one by one. `recent_attempts.py` lets a worker ignore a repeated assignment.

Heartbeats repair lost messages. A `Pulse` lists the worker's attempts, and `Leadership.receive` resends missing
assignments and stops unwanted attempts. `Master._check` declares a silent worker dead. Heartbeats
also report rate-limited calls; see `limited_calls.py`. `stops.py` tells a worker that was stopped from one that crashed.

Masters that run as separate processes also use `plane_clock.py` (clocks that differ) and `standing.py`
(disks from different histories).
"""
