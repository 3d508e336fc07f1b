"""Draws SVG pictures from the statuses of `agentflow.observe.status`.

The drawing functions are pure: they read no cluster, clock or file, so equal statuses give equal pictures.

`plots` has the public methods, such as `cluster.plot.queue()`, and `picture` the object that they return.
`report` writes HTML reports. `panel` composes the cluster picture from `masters`, `timeline` and
`queue_depth`; `run` composes the run picture from `progress`, `flow`, `grouping`, `boxes` and `gantt`, whose colours
and labels come from `functions`. `spacetime` draws the messages between nodes, and `film` animates them. `logs` draws the masters' logs, and `details` draws
queues, mailboxes and locks, and `leases` the holders of locks over time. `agents` draws who talks to whom.
`cycle` draws a cycle of transactions, and `workload` the latencies and messages of a workload.
`replicas` draws the terms and logs of a student's Raft. `topology` draws custom nodes on their graph, at the places of
`topology_layout` and in the colours of `topology_legend`; `topology_film` animates it, and `matplotlib_topology` copies it to matplotlib.

All of them use the shapes of `svg` and the colours of `theme`. `time_axis` lays out time, `labels` positions
text without overlaps, and `marks` draws the symbols for events on a node. `spacetime_band` draws one band of
a space-time diagram, and `matplotlib_axis` draws the plots on a matplotlib axis. `matplotlib_spacetime` puts a band
there, which `matplotlib_shapes` converts from SVG.
"""
