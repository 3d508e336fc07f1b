"""What a task's code finds around it, and the functions that it can call.

- `current_task`, `once_per_process` and `shell` are for use in tasks.
- `cleared_memos` clears in another process the memos that the program has cleared.
- `initializer` runs the initializer of a cluster, and `initialized_globals` gives tasks the variables that it sets.
- `caller_settings` applies the program's settings of libraries, with `pandas_options`.
- `copy_writes` warns when calls change the `copied_variables` of their function.
- `task_seeds` implements `task_seed=`, and warns of the generators that it misses.
- `call_streams` gives streams to the copies of a generator that calls share.
- `output_hooks` attributes log records and tqdm bars to their task.
"""
