"""Starts the orders of a worker on its executor, and reports their completions.

- `launcher` has the workers of this process, and `worker_runner` one incarnation of a worker.
- `batch_factory` chooses the kind of `RunningBatch`: that of `worker` for threads, or that of `processes` or `engines`.
- `shared_slots` implements `concurrency=`.
- `overdue` describes the attempts that still run although they were abandoned.
"""
