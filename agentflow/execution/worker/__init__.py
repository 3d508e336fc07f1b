"""Makes the calls of a worker, and stores their results. The guide of `agentflow.execution` defines the words and has the steps.

From an order to its call, in reading order:

- `work` is what the worker keeps about one batch, and `open_orders` has the unreported orders.
- `running_batch` is the interface to a batch on any executor. `thread_batch` and `single_attempt` implement it.
- `batch_run` goes through the orders of a batch, and `batch_calls` times each call.
- `call_runner` turns an order into a call. `call_tables` reads the run's calls, `call_arguments` replaces handles by
  results. `combining` executes the orders that have no function of the user's.
- `attempt` makes the call.

From its outcome to the masters:

- `completions` stores a result or an exception, and `small_outcomes` lets many small results be stored together.
- `failures` converts exceptions to reports.

For particular features:

- `caching` is the interface to the cache, and `cached_results` reads the results that are in one.
- `async_objects` finds the calls that need the common event loop.
- `locks` and `lending_lock` provide the cluster's locks. `slot_lending` frees the slot of a task while it waits.
- `shared_arguments` finds the slow copies of arguments that the user could avoid.
- `shared_inputs` finds the random generators in a result that several calls receive.
- `missing_set_up` warns of calls that have fallen back to threads, and lack what the initializer has set up.
"""
