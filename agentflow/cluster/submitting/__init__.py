"""From the arguments of `submit` and `map` to a workflow that is ready to run.

- `jobs` divides the keywords, and `submit` makes the workflow. `pending_run` submits without blocking the cluster's loop.
- `caching` is a submission's only way into the cache. It has `reuse` take over the results of an earlier run.
- `revision` gives a run the redefined functions before a retry. `stale_tasks` finds the results of the old ones.
- `draws` keeps calls from repeating each other's random numbers.
- `handle_checks` refuses to send an agent or a key-value client to another machine. `slot_shortage` warns of too few slots,
  and `start_over` says why a slow map finds none of its earlier results.
"""
