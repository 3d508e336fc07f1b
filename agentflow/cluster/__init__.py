"""What a person holds: clusters, runs and their tables.

`Cluster` lives in real time and `agentflow.simulation` in virtual time. Both are a `Facade`, which puts the capabilities
together: `submit`, `workers`, `masters`, `own_nodes`, `judged`, `faults`, `diagnosis`, `table_source`. Each of them
derives from `ClusterBase`. Read `base.py` first, then `facade.py`. `reuse` takes values over from an earlier run, `schedule`
submits work again and again, `as_executor` is a cluster for programs that take an executor.

`client.set("x", 1)`, from the cell to the masters and back:

1. `KeyValueClient.set` makes a `KeySet`, and `ClusterBase._command` puts it to the client's node by `Cluster._ask`.
2. `RealtimeDriver.ask` and `Host.ask` queue it for the next turn of the loop, and the cell waits in `wait_until`.
3. In that turn `Client._local` sends it to the leader. The guide of `agentflow.core.nodes` follows it from there.
4. `Client._resolve` returns the answer as an effect. `Performer.answer` calls `_command` back, and the cell goes on.

`cluster.submit(flow)`, until its table can be read:

1. `Submitting._begin` calls `compile_flow`. Functions and arguments stay here, in a `CallTable` in the object store; the
   masters get a `SubmitRun`, by the same way as the `KeySet` above. `submit` returns a `Run`.
2. The masters place the tasks (the guide of `agentflow.core.control`), and workers get orders for them.
3. The guide of `agentflow.execution` follows an order to the user's function and its value to the object store.
4. The leader tells of every change in a `Progress`, which `RunProgress._hear` takes. `run.result` reads the value.
5. `run.frames.tasks` reads the same facts from the control plane: `task_rows`, with the columns of `schemas`.

The packages: `deploy` starts nodes, `work` runs tasks, `tables` makes DataFrames, `status` describes a cluster for
pictures, `waiting` shows how far a run is, `explaining` answers why something does not move, `agents` lets agents talk,
`tracing` makes spans of OpenTelemetry.
"""
