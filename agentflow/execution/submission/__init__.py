"""Turns a workflow into a graph for the masters and a table of calls for the workers.

- `compile` does that, with the snapshots of `arguments`. `batches` implements `chunksize=`, and `joblib_calls` turns the
  calls of joblib and scikit-learn into tasks.
- `joint_calls` makes the call that several tasks share under `batch_size=`.
- `stored_flow` and `shared_values` store a run for other processes. `marks` are the fingerprints that are stored with it.
- `placer` creates the placement of each function. `repeats` numbers the equal calls of a job.
- `dask_tasks` evaluates the nodes of a Dask graph. `table_futures` replaces futures by `future_arguments`.
- `lazy_arguments` copies only the rows that a call looks up in a long table.
- `shared_generators` finds the random generators of which several calls get copies.
- `lost_writes` refuses a function that writes its results into a copied argument.
- `assignments` fails the calls that would read a loop's variable too late, and `watched_variables` finds such variables.
- `shared_globals` warns of results that would differ from a loop's, with `program_seeds` and `settings_dicts`.
"""
