"""Runs the orders of a worker. The guide of `agentflow.execution` has the steps.

- They are in `launcher`, `worker_runner`, `batch_run`, `batch_calls`, `call_runner` and `attempt`. `work` is the worker's
  side of a running batch, and `failures` converts exceptions to reports.
- `running_batch` is the interface to a batch on any executor. `batch_factory` chooses its implementation: `thread_batch`,
  `single_attempt`, or that of `processes` or `engines`.
- `open_orders` has the orders that are not reported yet, and `small_results` the outcomes that are only small results.
- `lazy_arguments` copies only the rows that a call looks up in a long table.
- `shared_slots` implements `concurrency=`. `async_objects` finds the calls that need the common event loop.
- `locks` and `lending_lock` provide the cluster's locks. `slot_lending` frees the slot of a task while it waits.
"""
