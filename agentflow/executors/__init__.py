"""Runners that execute a worker's calls: in threads, in processes, or on any concurrent.futures.Executor.

Invariant: every call that is started produces exactly one `CallOutcome`, whatever the user's function does.

`runner_for` creates a `Runner` from the `executor=` argument: a `ThreadRunner` for "threads", a
`ProcessRunner` for "processes", an `ExecutorRunner` for Dask, Ray or a standard pool, and an `InlineRunner`
for tests.

What happens after a worker calls `Runner.start(key, call, done)`:

* `ThreadRunner`: a thread takes the call from the queue, `perform` runs it, and `done` receives the outcome,
  including what the task printed (`captured_output`).
* `ProcessRunner`: `pack` pickles the call, or reports which part of it cannot be pickled. A `WorkerProcess`
  runs it with `run_captured`. `pack_outcome` and `unpack_outcome` transfer the outcome back.
* `ExecutorRunner`: submits a `SentCall`, which returns a `SentOutcome`. `engines` lists the differences
  between the libraries. With an `adapter`, the `dispatcher` takes calls that leave their values on the engine; see
  `agentflow.execution.engines`.

Read `base` first, then `threads`, `remote` and `futures`. The other modules:

- Threads: `thread_stack` holds the idle ones, and `thread_pools` limits BLAS and OpenMP for tasks that share a process.
- Coroutines: `shared_loop` runs many as one call, and `common_loop` is the event loop for calls that share clients.
- Processes: `spawning` sets them up, `variables` brings them the program's environment, and `nested_processes` lets tasks
  start their own. `leaks` decides when one is replaced, and `own_modules` detects edits to the user's modules.
  `claims` lets the program withdraw a call that waits in the pipe of one.
  `run_folder` restores the working folder of one, or of a worker's own, with the help of `import_watch`.
- `interpreter_settings` gives calls in any other process the program's locale, time zone, umask and recursion limit.
- Measuring a call: `timeouts` from its real start, `peak_memory`, and `child_time` for the programs that it starts.
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
