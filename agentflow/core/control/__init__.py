"""The control plane: the state machine to which every master applies the Raft log.

It holds runs, tasks, attempts, workers, keys and the replies to client commands. Masters that have
applied the same entries hold equal planes, so assigning a task needs no log entry. Start reading at
`Plane.apply` in `plane.py`.

`Plane` holds the state in one `Tables` object and applies commands to it. The modules `task_life` (state
changes of one task) and `poison` (tasks that may crash workers) are functions of `Tables`.

The path of a client command, such as `KeySet` or `SubmitRun`:

1. The leader puts a `ClientOp` into a `Batch`, and `commands.encode` turns the batch into a log entry.
2. When the entry is committed, every master calls `Plane.apply(batch)`.
3. `Plane._execute_once` checks `sessions`: a command that was already applied returns its cached reply.
4. Otherwise `Plane._execute` runs the command, and the reply is cached.

The path of a task:

1. `Plane._submit` creates the run's columns with `runs.start_run`. `Tables.make_all_ready` puts the tasks without
   dependencies into the `queue`, grouped by their demands; the others are PENDING.
2. After each log entry, `queue.assigning.assign_tasks` assigns ready tasks to the workers that `placement` chooses. Each
   becomes RUNNING with a `Live` attempt, and the leader collects its `Start` with `Plane.take_effects`. If the task is
   short, others follow it in the same slot as a batch. With `batch_size=`, `joint_batches` chooses the tasks that share a call.
3. The worker's `Report` reaches `Plane._report` through the log. `Tables.complete_all` handles ordinary
   completions in bulk, and `task_life.finish_attempt` handles all other outcomes.
4. `task_life.settle` gives the task its final state, and `task_life.propagate` updates its dependents:
   `triggers.decide` determines whether each one runs, waits or is skipped.
5. A failed attempt goes to `task_life._retry_or_fail`, and the attempts of a dead worker to
   `Plane._mark_dead`. The task is queued again, at once or after its backoff, or it fails. `halving` divides a
   shared call that has failed.

The package `queue` decides which ready task starts next, and defines the words *ticket*, *score*, *demand* and *lane*.
The package `limits` holds back tasks for locks, `max_running=`, `rate_limit=` and a service's `Retry-After`.

Other modules: `rules` (the scheduler's constants), `ranges` (the records of a map's items as columns),
`attempts` (the running ones), `priorities` (changing them during a run), `graph` (dependents and ranks),
`added_tasks` (tasks added during a run), `partial_maps` (reading those of a map that has a failed one),
`retry` (rerunning settled tasks), `lineage` (what must rerun with them),
`retention` (releasing values), `ticks` (scheduled runs), `identity` (telling histories apart), `snapshot` (serialization),
`prefetch` (only for replaying logs of disk format 1) and `blind_halving` (likewise for format 10).
"""
