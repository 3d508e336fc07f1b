"""The client side of clusters whose nodes are separate processes.

`af.Cluster(home=folder)` runs the nodes on this machine, and `af.connect(addresses)` attaches to nodes on other machines.
Both use a `RemoteBackend`, with a `HomeSite` or a `ConnectedSite` for what differs. The processes themselves are in
`agentflow.server`. They are read and controlled like the nodes of any other cluster, through a `ProcessHost`: crashing a
node kills its process, and reading a node returns a local mirror of its state.

1. The package `homes` starts and stops the processes of a home. `ConnectedNodes` tracks nodes on other machines.
2. The nodes' messages travel over `agentflow.transport.tcp`, and so do a client's requests, which are defined in
   `operations`. `members` tracks the set of masters, and `shared_faults` synchronizes injected network faults.
3. Before each read, `Mirrors.refresh` sends a `StatusRequest` to every node and applies its `NodeReport`.
   `MasterMirror` holds a master's state, `PlaneReplica` applies the masters' log to a local control plane,
   and `MergedTrace` combines the events of all processes. Workers' reports include the output of running
   tasks, and their CPU and memory use, which `telemetry` reads.
4. Functions, arguments and results are files that all processes can reach; `values` locates them.
   `submission_checks` enforces size limits and compares library versions before work is sent.
5. Agents run in client processes, and `agent_bus` connects them: directly at a home, where `agent_registry`
   records their names, and through the masters on several machines (`relayed_bus`).

Three terms recur. A *home* is the folder of a cluster on this machine. A *history* begins when a cluster is created,
wiped or restored; `followed_history` binds a client to one. A *standing* is a process's description of its history.
"""
