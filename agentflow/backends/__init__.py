"""The nodes of a cluster, and the interface through which `Cluster` and `Simulation` reach them.

`Backend` is that interface, and `BackendView` the part of it that only reads.
`RealtimeBackend` is the base of the two implementations that run on an event loop.

Every backend has a `Deployment`, which adds masters, workers and clients to a host and reads their state. It never waits;
the backend's driver advances time.

- `masters` starts and stops masters, and `membership` takes them through Raft's configuration changes.
- `worker_spec` describes the slots and resources of a worker.
- `engine_slots` and `engine_shares` keep those in step with the capacity of Dask or Ray.
- `extra_slots` adds slots to the default threads for a large `max_running=`.
- `telemetry` reads the output of running attempts, and the workers' CPU and memory.
- `started` decides which assigned tasks are shown as running, and `waiting` accounts for those that wait.
- `joint_calls` finds the attempts that shared a call because of `batch_size=`.
- `run_duration` says how long a run took.
- `custom_nodes` runs custom nodes on a topology.
- `checks` validates a cluster's arguments before anything is started.
"""
