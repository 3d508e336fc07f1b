"""The machines of agentflow's own nodes: `Master`, `Worker`, `Client`, and `Member` for a `RaftNode`.

Each is a `core.machine.Machine`: events enter by `handle`, effects leave by `ready`. What they send one another is
listed in `messages.py`; read that first, then `worker.py`, then `master.py`.

A client's command:

1. `Client._local` numbers the command and sends an `Ask` to the master that it believes to lead. Those of `set_many`
   travel many in one `Asks`, and their answers in one `Tells`.
2. `Master._ask` queues it as a `ClientOp`. A master that does not lead answers with a `Redirect`.
3. At the end of the turn `Master.ready` calls `_propose`: everything queued becomes one entry of the Raft log.
4. Once a majority has stored the entry, `Master._apply` hands it to `Plane.apply` and sends the answer as a `Tell`.
   The other masters apply it too, but may leave that until no more comes: see `backlog.py`.
5. `Client._resolve` answers the user. Without an answer the client asks again under the same number, which takes
   effect once; at the deadline `Client._give_up` raises `NoQuorum` (nothing happened) or `TimedOut` (it may have).

Reading a key takes a shorter way, without a log entry: see `KeyReads`. `compaction.py` says when the log is cut short.

An order to a worker, and the way back:

1. After each turn `Leadership.direct` fetches what the plane has placed. `orders.orders_for` describes the attempts
   of each slot, and each worker gets its share in one `Orders`.
2. `Worker._obey` asks its host to run the attempts (`Execute`). Their ends come back as `Finished`.
3. `Worker.ready` sends the completions of a turn as one `Report`, which the leader puts into the log.
4. When that entry is applied, `Leadership.acknowledge` lets the worker forget the attempts, and `RunFollowers` sends
   the clients that follow the run a `Progress`.

What gets lost on the way is repaired by heartbeats. A `Pulse` lists what the worker has; `Leadership.listen` sends
missing orders again and stops what is not wanted. `Master._check` declares a silent worker dead.
"""
