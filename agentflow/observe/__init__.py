"""Read-only descriptions of a cluster and its runs.

* `tables` builds the DataFrames of `cluster.frames` and `run.frames`.
* `explaining` implements `run.explain(task)` and `cluster.diagnose()`, from the snapshots that `diagnosis` takes.
* `run_explanation` implements `run.explain()`, from the verdict of `status.run_time` and the hint of `passed_batch_size`.
* `histories` implements `check_history`: it reads a file or a table for the checkers in `agentflow.check.jepsen`.
* `edn` parses the notation of the history files of Jepsen and Maelstrom.
* `status` builds the plain data that pictures and live views draw.
* `waits` reads what tasks wait for, and what they waited for.
* `waiting` reports the progress of a run while a caller waits for it.
"""
