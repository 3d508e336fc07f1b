"""`Run`, and how a program follows one and reads its results.

- `run_manager` submits, cancels and retries runs, and `shared_runs` finds those of other programs.
- `run` is the user's handle, `run_progress` has the state of its tasks, and `run_items` says which of them it reports.
- `results` reads values. `task_errors` and `root_causes` build the error for a task without one, and
  `process_errors` its note if only calls in a process raise it. `raised_errors` reads what its function raised.
- `completion` and `like_futures` wait for several runs, and `task_waits` is a task's wait for a part of one.
- `task_output` shows what tasks print to the code that waits for them. `failing_jobs` warns of errors that retries hide.
- `unattended` decides which runs the program still wants, and reports those that `close`, an error or an interrupt leaves
  behind. `unread_failures` raises, shows or logs the failures that it has not read.
"""
