"""Live views of clusters, runs and simulations, and the actions behind their buttons.

A `scene` defines a view's content, as plain data, and its actions. The scenes are in `cluster`, `panel`, `line`,
`run`, `tables`, `player` (a simulation, by time) and `nodes` (a simulation of custom nodes, by event, with `topology`);
`kinds` chooses among them. The player uses `play_head` to advance time and `diagram` to draw the events
around the cursor. The run's scene uses `run_analysis` for what it derives from all attempts, `task_graph`, `task_table`
and `task_card`. `task_values` reads a task's arguments and result, and `previews` abbreviates them.
`programs` has the scene of a workload whose servers are programs, and displays it. The panel
uses `run_rows` for its runs, `opened_run` to show one of them, and `sections` for `agents` and `locks`.

`feed` reads a cluster once for all its views and runs their actions, using `tail` to read new trace records.
`widget` is the only module that imports anywidget, and `frontend` bundles the JavaScript. `outputs` displays
views in the notebook, and `session` static pictures. `dashboard` stacks several views in one widget.
"""
