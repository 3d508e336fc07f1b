"""From a workflow to calls on a worker, and back to values.

An order that a worker got from the leader:

1. The worker's machine asks for `Execute`, and the host calls `RunnerLauncher.launch`.
2. `WorkerRunner.start` gives the order, or a batch of them, to the worker's runner: threads, processes or an executor of
   the user's. If the task declares locks, `LockedWork` takes them first. In our own threads and processes, `BatchRun`
   runs a slot's orders one after another and hands large values from one to the next.
3. `CallRunner.perform` finds the function and its arguments, puts the values of earlier tasks in their places, and calls.
   What runs elsewhere gets the complete call from `CallRunner.call_of`.
4. `CallRunner.complete` stores the value, or the exception, and returns a `Completion`, which goes to the masters.

The modules:

- `compile` divides a workflow into what the masters need and what stays here; `arguments` copies what later cells could
  change.
- `launcher`, `worker_runner`, `batch_run`, `call_runner`: the steps above.
- `shipping`, `shipped_batch`, `process_batch`: what a worker process is sent, what it does, and what comes back.
- `locks`, `patient_lock`: locks that tasks declare. `slot_lending`: a task that waits for another run lends its slot.
- `current_task`: what a running function can learn about itself. `failures`: what is stored of an exception.
- `once_per_process`: what the tasks of a process share, such as a model.
- `shell`: a command as a task. `batches`: a map whose tasks take several items, by `chunksize=`.
  `lookup_tables`: which arguments its calls can share.
- `caller_settings`, `pandas_options`: the settings of libraries that a run takes from its caller. `copied_generators`: the
  warning that tasks draw the same random numbers.
- `wrappers`: what a map puts around the user's function, and which part of a function is copied.
- `unchanged`: which tasks of an earlier run are still the same, for `reuse=`. `files`: whether the files that they read and
  wrote are. `fingerprint` makes the digest of a call, from `value_hash` and `value_parts` for data, and from `code_hash`,
  `code_reading` and `code_origin` for code. `incomparable`: why a call has none.
"""
