"""Decides whether the calls of a function run on threads or in processes, and which variables they see there.

A *placement* is that decision for one function of one run. A call in a process can only have copies of the program's
variables; see `snapshots`. Under `executor="auto"` threads get copies too, so that a result does not depend on where its
call happened to run.

- `function_placement` holds the decision, and where each batch went. `submission.placer` creates one for each function of a run.
- `choice` is the rule by which the process pool of `admission` decides for `executor="auto"`.
"""
