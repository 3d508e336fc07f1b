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
   dependencies into the `ready_queue`, grouped by `demand`; the others are PENDING.
2. After each log entry, `assigning.assign_tasks` assigns ready tasks to the workers that `placement` chooses. Each
   becomes RUNNING with a `Live` attempt, and the leader collects its `Start` with `Plane.take_effects`. If the task is
   short, `batching.BatchPlan` chooses other tasks to follow it in the same slot. `next_batches` may assign such a batch
   before the slot is free. With `batch_size=`, `joint_batches` chooses the tasks that share a call.
3. The worker's `Report` reaches `Plane._report` through the log. `Tables.complete_all` handles ordinary
   completions in bulk, and `task_life.finish_attempt` handles all other outcomes.
4. `task_life.settle` gives the task its final state, and `task_life.propagate` updates its dependents:
   `triggers.decide` determines whether each one runs, waits or is skipped.
5. A failed attempt goes to `task_life._retry_or_fail`, and the attempts of a dead worker to
   `Plane._mark_dead`. The task is queued again, at once or after its backoff, or it fails. `halving` divides a
   shared call that has failed.

The words of the queue:

* A *ticket* is a task's claim to be served. It has the time at which the task entered the queue, and a sequence number.
* The *score* decides which task goes first. A task enters with 250, 500, 750 or 1000 points for low, medium, high or urgent
  priority, less 50 for each retry. It then *ages*: it gains 10 points per second.
* The *rank* breaks ties between equal scores. It is the length of the longest chain of work that begins with the task.
* A run may have a *run order*, in which its own ready tasks start so that few results are in memory at a time. A task's
  number in it is its *ordinal*, and the lowest goes first. The ordinal 0 means that the task has none.
* A *demand* is what a task needs in order to start: a kind of worker, resources, locks and limits. A *demand class* stands
  for all demands that differ only in their lock keys and their amounts of resources.
* A *tier* is a priority and a number of retries. A *lane* holds the tickets with one demand and tier, and its first task is
  its *head*.
* A *turn* is the service of one task of a priority. Priorities take turns so that none starves.

Read the queue's modules in this sequence: `lanes`, `heads`, `ready_queue`, `turns`, `assigning`. Three more make it fast:
`queue_index` and `listings` search many lanes, and `contenders` leaves out the tasks that cannot fit.

The package `limits` holds back tasks for locks, `max_running=`, `rate_limit=` and a service's `Retry-After`.

Other modules: `rules` (the scheduler's constants), `ranges` (the records of a map's items as columns),
`attempts` (the running ones), `priorities` (changing them during a run), `graph` (dependents and ranks),
`added_tasks` (tasks added during a run), `retry` (rerunning settled tasks), `lineage` (what must rerun with them),
`retention` (releasing values), `ticks` (scheduled runs), `identity` (telling histories apart), `snapshot` (serialization)
and `prefetch` (only for replaying logs of disk format 1).
"""
