"""The processes that run a cluster's masters and workers.

A node runs the same state machine on the same `Host` as in a notebook; only its messages leave the process.

1. At a home, a client runs `python -m agentflow.server HOME NODE...`, which creates one process per node:
   `forked` on Linux, `spawned` elsewhere. `run_node` reads the node's settings from the folder, and a
   supervisor process restarts nodes that crash. On several machines, `agentflow master` and
   `agentflow worker` start a node through `standalone`.
2. `NodeProcess` opens the node's `Links` and adds it to the host: `MasterProcess` with a disk,
   `WorkerProcess` with the launcher that `worker_launcher` builds. At a home, `Projects` runs each task in a
   process that has its program's modules and `surroundings`, and `handover` passes one to another program.
   `task_programs` kills the subprocesses of tasks when the worker exits.
3. Peers first exchange their `Standing`, and `Admission` keeps a master whose disk was lost out of Raft. Each
   master sends the list of members to all its peers.
4. Clients send the requests defined in `operations`. `NodeProcess.report` returns the node's state and the
   new events from its `PackedTrace`. `endpoints` serves metrics and health probes over HTTP.
5. `run_until_ended` waits for a signal, a client's request, a failure of the node, or a home's idle timeout.

`standalone` and `at_home` are the two entry points, `lifecycle` runs a process from start to exit, and
`restarts` decides when a crashed node is restarted. `agent_relay` forwards messages between the agents of
different clients. `log_rotation` compresses the log of a home's node when it is large.

The client side is `agentflow.remote`.
"""
