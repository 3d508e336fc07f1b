"""How workers run calls: in threads, in processes, or on any concurrent.futures.Executor.

Law: a call that was started ends in one `CallOutcome`, whatever the user's function does.

**Which runner?** `runner_for` makes it from the argument `executor=`: a `ThreadRunner` for "threads", a `ProcessRunner` for
"processes", an `ExecutorRunner` for Dask, Ray or a standard pool, an `InlineRunner` for tests. Each is a `Runner`.

**What happens to a call** that a worker gives to `Runner.start(key, call, done)`:

* `ThreadRunner`: a thread takes it from the queue, `perform` calls it, and `done` gets the outcome, with what the task
  printed (`captured_output`).
* `ProcessRunner`: `pack` makes bytes of the call, or says which part of it cannot be pickled. A `WorkerProcess` runs it by
  `carry_out`; `pack_outcome` and `unpack_outcome` bring the outcome back, exceptions and log records included.
* `ExecutorRunner`: it submits a `SentCall`, which returns a `SentOutcome`. `engines` lists how the libraries differ.

**To read the code**, begin with `base`, then `threads`, `remote` and `futures`. `pickling`, `exceptions` and `log_records`
are about what is sent between processes, and `cores` is about how many of them fit the machine.
"""

from agentflow.executors.base import CallOutcome, Runner, perform
from agentflow.executors.choose import ExecutorSpec, runner_for
from agentflow.executors.engines import RayExecutor
from agentflow.executors.futures import ExecutorRunner
from agentflow.executors.inline import InlineRunner
from agentflow.executors.processes import ProcessRunner
from agentflow.executors.threads import ThreadRunner

Outcome = CallOutcome
"""The name of `CallOutcome` in release 0.4."""

__all__ = [
    "CallOutcome",
    "ExecutorRunner",
    "ExecutorSpec",
    "InlineRunner",
    "Outcome",
    "ProcessRunner",
    "RayExecutor",
    "Runner",
    "ThreadRunner",
    "perform",
    "runner_for",
]
