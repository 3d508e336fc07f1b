"""The live view of a run.

The scene in `run` uses `run_analysis` for what it derives from all attempts, `task_graph`, `task_table` and `task_card`.
`task_values` reads a task's arguments and result, and `previews` abbreviates them. The panel uses `run_rows` for its runs,
and `opened_run` to show one of them.
"""
