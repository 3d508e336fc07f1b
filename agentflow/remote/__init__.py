"""Clusters whose nodes are processes, seen from a client's process.

`af.Cluster(home=folder)` is a `HomeCluster`, `af.connect(addresses)` a `ConnectedCluster`; both are kinds of
`ProcessCluster`. They read and change their nodes like any other cluster, because a `ProcessHost` stands for them: to kill a
node there kills a process, and to read it shows a mirror of it.

1. `home` is the folder: who the nodes are, where they listen, which of them live. `home_nodes` starts and ends them; the
   processes themselves are `agentflow.server`. Of nodes on other machines, `connected_nodes` knows what they answer.
2. Messages between nodes go over `agentflow.transport.tcp`. Beside them a client asks nodes for `operations`.
   `members` follows who the masters are, `shared_faults` the faults of the network, whichever client changed them.
3. Before something is read, `Mirrors.refresh` asks every node what it is (`StatusRequest`, answered by a `NodeReport`). `MasterMirror`
   shows a master; `PlaneReplica` applies the masters' log, so that all tables are read here; `MergedTrace` puts together
   what happened in all processes.
4. Functions, arguments and results are files that all processes reach: `values`. `shared_runs` finds the runs of other
   programs there. `submission_checks` says how much the masters themselves take.
5. Agents live in the processes of clients. `agent_bus` joins them: `agent_registry` knows who has which, `other_clients` who
   still answers.
"""
