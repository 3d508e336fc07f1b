"""Runs batches on Dask and Ray, and leaves their large values there.

- `adapters` chooses between `on_dask` (with `dask_worker` and `dask_restarts`) and `on_ray`, which implement `executors.adapter`.
- `engine_batch` sends a batch, `engine_calls` packs it, and `engine_job` runs it on the engine.
- `pickle_pieces` lets its large arguments travel separately, and still share objects with the rest.
- `sent_modules` lets programs with different modules take turns in a worker.
- `engine_classes` gives the values of futures the classes of the call.
"""
