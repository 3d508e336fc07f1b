"""Pictures as pure functions: a status of `agentflow.observe.status` goes in, the text of an SVG comes out.

Law: what draws reads no cluster, clock or file, so equal statuses give equal pictures.

`plots` has the methods that people call (`cluster.plot.queue()`), and `picture` the object that they get. `panel`
and `run` put the two large pictures together from the others: `masters`, `workers`, `timeline`,
`queue_depth`, `flow`, `gantt`.
`spacetime` draws messages between nodes over time, or event by event, with labels of one's choice. `film` draws
the same in motion, `logs` what the masters hold, `details` a queue, mailboxes and locks. All draw with `svg`, in the
colours of `theme`. What has time has it from `time_axis`, words find their places with `labels`, and `marks` has the
signs for what happens to a node and what it says.
"""
