"""Compiles workflows into calls, runs the calls on workers, and stores their results.

- An *order* is the leader's assignment of one attempt of a task to a worker.
- A *slot* is a worker's capacity for one call at a time. A *batch* is the orders that run in it one after another.
  In a *joint* batch, which `batch_size=` asks for, they share one call instead.
- A *call* is the task's function with its arguments. Its *outcome* is its result or exception, with its times and output.
- A *completion* tells the masters how an attempt has ended. The result itself goes to the *store*.
- An *engine* is Dask or Ray.

An order goes through these steps:

1. The worker's state machine emits `Execute`, and the host calls `RunnerLauncher.launch`.
2. `WorkerRunner.start` makes a `RunningBatch` of the order, or of a batch of orders, for threads, processes or
   the user's executor. If the task declares locks, `LockedWork` acquires them first. In agentflow's own
   threads and processes, `BatchRun` executes a batch sequentially and passes large values directly from one
   task to the next.
3. `batch_calls` has `CallRunner.prepare` look up the run's calls and settings once for the batch. For each order,
   task handles are replaced by results, and `Attempts.run` makes the call. An external executor is sent an `Attempt`,
   from `CallRunner.attempt_of`.
4. `CallRunner.complete` stores the result or the exception and returns a `Completion`, which is sent to the
   masters. Small results are collected as `SmallOutcomes`, and are stored and reported together.

The packages are layers. Each imports only those below it in this list, which import-linter enforces:

- `cache` finds the results that need not be computed again, for `cache=` and `reuse=`. Workers use it through the
  interface in `worker.caching`, and only for such runs.
- `launching` starts the orders of a worker on its executor: steps 1 and 2.
- `admission` decides when a batch starts on a thread or in the pool, and `engines` runs one on Dask or Ray.
- `processes` runs a batch in another process.
- `worker` makes the calls and stores their results: steps 3 and 4.
- `submission` turns a workflow into calls.
- `placement` chooses between threads and processes for `executor=`.
- `module_variables` gives processes the values that the program has assigned in its imported modules.
- `snapshots` copies a function with its variables.
- `task_context` is what a task's code finds around it, and `telemetry` measures the workers.
- `fingerprints` tells whether code or data has changed.
- `file_facts` describes the state of files, and `global_state` keeps the seeds and the figures of concurrent calls apart.
- `reach` finds the functions and variables that a function uses.

Below this package, `agentflow.executors` has the pools, which know nothing of tasks and runs.
"""
