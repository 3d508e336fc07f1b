"""Processes that are nodes of a cluster.

A master or a worker is the same machine as in a notebook, on the same host; only its messages leave the process. How one
comes to be and ends:

1. At a home, a client starts `python -m agentflow.server HOME NODE...`, which makes a process for each node: `forked` on Linux,
   `spawned` elsewhere. `be_node` reads from the folder what it is to be. A guard starts workers again that have died. On
   several machines, `agentflow master` and `agentflow worker` do the same by `standalone`.
2. `NodeProcess` opens its `Links` to the others, and adds the node to the host: `MasterProcess` with its disk,
   `WorkerProcess` with its launcher. `worker_launcher` in `work` makes that launcher. At a home, `Projects` gives each
   run a process with its program's modules. `task_programs` ends what tasks have started when the worker ends.
3. Clients ask it for `operations`: `look` answers with all that is new, the events from its `PackedTrace`; `meet` tells it
   of a master that is to join. Who the members are, each master's `Announcer` tells all that are connected to it.
   Before anything else, processes exchange their `Standing`; `Admission` keeps a master out whose disk was lost.
4. `until_ended` waits until somebody ends it: a signal, a client, its own failure, or `Lifetime`, which finds that a home
   has had neither a client nor a run for long.

What a client has of all this is in `agentflow.remote`.
"""
