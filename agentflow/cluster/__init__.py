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

1. `api`: `ClusterAPI.submit` has `submitting.jobs` divide the keywords.
2. `submitting.submit`: `flow_of` wraps the call in a workflow.
3. `runs.run_manager`: `RunManager.submit` puts the functions and arguments into the object store, and returns a `Run`.
4. `agentflow.execution.submission.compile`: `compile_flow` splits the workflow into those calls and a `SubmitRun` command.
5. `commands`: `Commands.send` sends the command and blocks until a majority of the masters has stored it.
6. `agentflow.backends.realtime_backend`: `RealtimeBackend.ask` hands it to the client node on the cluster's loop.
7. `agentflow.core.nodes.client`: `Client` finds the leader, retries, and follows the new run.
8. `agentflow.core.control.plane`: `Plane.apply` adds the run and assigns its tasks to workers.
9. `agentflow.execution.worker.call_runner`: `CallRunner` calls the function on a worker and stores its result.
10. `runs.run_progress`: `RunProgress.update` applies the leader's `Progress` messages and wakes the waiting threads.
11. `runs.run`: `Run.result` waits until the task has settled.
12. `runs.results`: `ResultReader.read` returns the value from the store, or raises the task's error.

The guides of `agentflow.core.nodes`, `agentflow.core.control` and `agentflow.execution` describe steps 7 to 9 in detail.

The packages:

- `submitting` prepares a workflow, `runs` follows its run, and `freeing` frees its results.
- `run_check` repeats some of its calls, to compare it with a plain loop.
- `dataframes` has `apply` and `table`, and `streams` has `imap`.
- `integrations` runs the work of Dask, joblib and programs written for the standard executors.

The other modules:

- `cluster`: the constructor, which picks a backend, and `connect`. `one_per_cell` reuses a cluster when its
  cell is rerun. `kernel_activity` keeps a Jupyter server from culling a kernel whose tasks execute.
- `leaving` finishes the work at the end of a `with` block, and `script_end` has it do so at the end of a script.
- `cache`, `schedule`: the public `Cache`, and periodic submissions.
- `membership`, `handles`, `keyvalue`: nodes and autoscaling, their handles, and the key-value client.
- `checking`: `Cluster.check`, and the diagram of a violation.
- `raftnode`, `queue`: a Raft node and a priority queue that are used without a cluster.
- `suggestions`: suggestions for method names that other libraries use.
"""
