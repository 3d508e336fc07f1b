"""Compiles workflows into calls, runs the calls on workers, and stores their results.

An `Order` is the leader's assignment of one attempt of a task to a worker. It goes through these steps:

1. The worker's state machine emits `Execute`, and the host calls `RunnerLauncher.launch`.
2. `WorkerRunner.start` passes the order, or a batch of orders, to the worker's runner: threads, processes or
   the user's executor. If the task declares locks, `LockedWork` acquires them first. In agentflow's own
   threads and processes, `BatchRun` executes a batch sequentially and passes large values directly from one
   task to the next.
3. `batch_calls` has `CallRunner.prepare` look up the run's calls and settings once for the batch. For each order,
   task handles are replaced by results, and the call is made as an `Attempt`. An external executor is sent that record,
   from `CallRunner.attempt_of`.
4. `CallRunner.complete` stores the result or the exception and returns a `Completion`, which is sent to the
   masters.

Submitting:

- `compile` splits a workflow into the graph for the masters and a table of calls for the object store.
  `arguments` snapshots the arguments, and `caller_settings` the settings of libraries such as NumPy and
  pandas, with `chart_settings` for Matplotlib and `log_levels` for the workers of a home or of several machines.
- `batches` implements `chunksize=`, and `task_seeds` `task_seed=`.
- `copied_generators` warns if tasks would draw the same random numbers.
- `joblib_calls` turns the calls of joblib and scikit-learn into tasks, and `dask_tasks` the nodes of a Dask graph.
- `lost_writes` warns of a call that only writes to its copy of an argument.
- `shared_globals` warns of calls whose results depend on their timing, with `program_seeds` for random draws.
- `stored_flow`, `shared_values` and `run_code` store a run for other processes, with the source of the user's
  modules.

Running:

- `launcher`, `worker_runner`, `batch_run`, `batch_calls`, `call_runner` and `attempt` are the steps above. `work` is the
  worker's side of a running batch, and `failures` converts exceptions to reports.
- The package `admission` decides when a batch starts on a thread.
- `inline_charts` warns of a chart that is shown in a worker process.
- `lazy_arguments` copies only the rows that a call looks up in a long table.
- `shipping` packs calls and values for a worker process, and `process_batch` runs a batch there. It shares
  `sent_calls` and `batch_reports` with the engines.
- The package `global_state` keeps the seeds and the figures of concurrent calls apart.
- `shared_slots` implements `concurrency=`. `async_objects` finds the calls that need the common event loop.
- `engine_batch` sends a batch to Dask or Ray, `engine_calls` packs it, `engine_job` runs it there, and `sent_modules` lets
  programs with different modules take turns there. `importer` imports the user's modules in every worker that outlives a program.
- `pickle_pieces` lets the large arguments of such a batch travel separately, and still share objects with the rest.
- `future_arguments` replaces the futures of Dask and Ray by their values, and `engine_classes` gives those the
  classes of the call.
- `locks` and `lending_lock` provide the cluster's locks. `slot_lending` frees the slot of a task while it
  waits.
- `live_output` collects the output and progress of running attempts, `tqdm_bars` takes progress from tqdm, and
  `usage` measures the workers' CPU and memory. `stacks` reads where a running call is.
- `initializer` runs the initializer of a cluster, and `initialized_globals` gives tasks the variables that it sets.
- `current_task`, `once_per_process` and `shell` are for use in tasks. `tracing` and `spans` support
  OpenTelemetry.

Running again:

- The package `cache` finds the results that need not be computed again, for `cache=` and `reuse=`. It has its own guide.
- `definitions` finds redefined functions, for a retry.

Whatever needs to know what a function reaches asks `introspection.reach`.
"""
