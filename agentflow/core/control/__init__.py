"""The control plane: the state machine that every master applies the Raft log to.

It holds runs, tasks, attempts, workers, keys and clients' answers. Masters that have applied the same entries hold
equal planes, so a placement needs no log entry of its own. Read `plane.py` first, from `Plane.apply`.

A client's command, such as `KeySet` or `SubmitRun`:

1. The leader puts a `ClientOp` into a `Batch`, and `commands.encode` makes a log entry of it.
2. When the entry is committed, every master calls `Plane.apply(batch)`.
3. `Plane._once` looks into `sessions`: a command that was applied before gets the same answer again.
4. Otherwise `Plane._execute` carries it out, and the answer is remembered.

A task, from its submission to its end:

1. `Plane._submit` makes the run's columns (`runs.start_run`). Tasks that wait for nothing enter the `ReadyQueue` of
   `placement` by `Tables._ready_all`; the others are PENDING.
2. At the end of every batch `Plane._place` gives ready tasks to free workers. Each becomes RUNNING and gets a `Live`
   attempt, and a `Start` is left for the leader, which fetches it with `Plane.take_effects`. If the task is brief,
   `batching.BatchPlan` chooses others to follow it in the same slot.
3. The worker's `Report` comes through the log to `Plane._report`. Ordinary completions are settled together by
   `Tables._complete_all`; everything else goes through `TaskLife._finish`.
4. `TaskLife._settle` marks the end, and `TaskLife._go_on` counts it for each task behind: `triggers.decide` says whether
   that task runs, waits or is skipped.
5. A failed attempt goes to `TaskLife._retry_or_fail`, one whose worker died to `Plane._bury`. The task enters the queue
   again, at once or after its back-off, or it fails.

`Plane` is built in layers, each a subclass of the one before: `Tables` (state, and the moves of many tasks at once),
`Lending` (slots of tasks that wait for other runs), `Probing` (tasks that workers may die of), `TaskLife` (one task at a
time), `Plane` (commands, workers, placement).

Beside them: `gate` (locks), `graph` and `ranks` (the longest chain behind a task), `added_tasks` (tasks added during a
run), `retry` (running settled tasks again), `retention` (which values may be released), `prefetch` (only to replay
logs of disk format 1), `snapshot` (the plane as bytes), `command_words` (a command in words).
"""
