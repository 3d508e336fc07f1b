"""The main user-facing objects: `Cluster` and `Run`.

`ClusterAPI` has the public methods that `Cluster` shares with `Simulation`. Each method checks its arguments
and calls one of four collaborators:

- a `Backend` runs the nodes and provides the clock. `LocalBackend` runs them in this process, `RemoteBackend` connects
  to other processes, and `VirtualBackend` runs them in virtual time;
- `Commands` sends a command to the masters and waits for the reply;
- `RunManager` submits, finds, cancels and retries runs, and its `Retention` frees those that nothing references;
- `Membership` adds and removes nodes, and injects faults.

These are the main steps of `cluster.submit(fn, x).result()`. With Raft, the transport and the store, the call enters
about a hundred files.

1. `api`: `ClusterAPI.submit` has `jobs` divide the keywords.
2. `submit`: `flow_of` wraps the call in a workflow.
3. `run_manager`: `RunManager.submit` puts the functions and arguments into the object store, and returns a `Run`.
4. `agentflow.execution.submission.compile`: `compile_flow` splits the workflow into those calls and a `SubmitRun` command.
5. `commands`: `Commands.send` sends the command and blocks until a majority of the masters has stored it.
6. `agentflow.backends.realtime_backend`: `RealtimeBackend.ask` hands it to the client node on the cluster's loop.
7. `agentflow.core.nodes.client`: `Client` finds the leader, retries, and follows the new run.
8. `agentflow.core.control.plane`: `Plane.apply` adds the run and assigns its tasks to workers.
9. `agentflow.execution.worker.call_runner`: `CallRunner` calls the function on a worker and stores its result.
10. `run_progress`: `RunProgress.update` applies the leader's `Progress` messages and wakes the waiting threads.
11. `run`: `Run.result` waits until the task has settled.
12. `results`: `ResultReader.read` returns the value from the store, or raises the task's error.

The guides of `agentflow.core.nodes`, `agentflow.core.control` and `agentflow.execution` describe steps 7 to 9 in detail.

The other modules:

- `cluster`: the constructor, which picks a backend, and `connect`. `one_per_cell` reuses a cluster when its
  cell is rerun. `kernel_activity` keeps a Jupyter server from culling a kernel whose tasks execute.
- `pending_run`: submitting from an agent's coroutine, which must not block the cluster's loop.
- `engine_leftovers`: taking the values of unreferenced runs off Dask and Ray.
- `retention`, `reuse`, `shared_runs`: freeing results, reusing those of an earlier run, and the runs of other programs.
- `spare_results`: finding the intermediate results that all runs keep within one allowance of memory.
- `pruning`: deleting the old runs of programs that have ended.
- `freed`: reading the results that a run has freed, without changing the run.
- `apply`, `table`: one call per row of a DataFrame, and a run's inputs and results as a DataFrame.
- `apply_inputs`, `apply_calls`, `lazy_row`: reading rows and groups, and passing them to a function as pandas does.
- `feeder`, `call_window`: submitting a job as a series of runs, for `imap`, `as_executor` and `as_joblib`.
- `task_errors`, `root_causes`: the error that a reader gets for a task without a result, and the failure behind it.
- `task_waits`: a task's wait for a part of a run, and for its place under `max_running=` afterwards.
- `task_output`: showing what tasks print to the code that waits for them.
- `unattended`: dropped calls, unread failures, and the runs that an error or an interrupt leaves behind.
- `run_items`: which tasks of a run its readers report.
- `completion`, `like_futures`: waiting for several runs, with `as_completed` or with the standard library.
- `stream`, `read_ahead`, `thread_bound`: `imap`, which submits an iterable in batches, and the reading of its items.
- `revision`: gives a run the redefined functions before a retry.
- `cache`: the public `Cache`. `start_over` says why a slow map finds none of its earlier results.
- `as_executor`, `schedule`: submitting work through a `ClusterExecutor`, or periodically.
- `as_joblib`, `joblib_runs`: the backend for joblib, and the runs that it makes of one call of joblib's Parallel.
- `as_dask`, `dask_graph`: the scheduler for Dask's collections, and the workflow that it makes of a Dask graph.
- `membership`, `handles`, `keyvalue`: nodes and autoscaling, their handles, and the key-value client.
- `handle_checks`: refuses to send an agent or a key-value client to another machine.
- `checking`: `Cluster.check`, and the diagram of a violation.
- `raftnode`, `queue`: a Raft node and a priority queue that are used without a cluster.
- `suggestions`: suggestions for method names that other libraries use.
"""
