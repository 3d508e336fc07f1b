"""The account of waiting, which views, tables, statistics, metrics and explanations all use.

A task waits from when it is ready until its call starts, and at each instant for one `Cause`. Those that wait are shown as
READY, and are the queue, whether or not the masters have assigned them. A task in its back-off is shown as RETRYING.

Nothing is recorded for the account. It is computed on reading from the masters' tables, so it costs a task nothing, survives
a change of leader, and lasts as long as the run.

The history of an unfinished call is provisional: a worker reports a call's start time only after its end, and reports short
calls in batches. While a worker cannot reach a leader, its tasks count as running, even those that it has finished or never
received.

- `causes` decides why tasks wait at one instant, past or present.
- `present` counts the tasks that wait now.
- `passages` reads when each attempt became ready, was assigned, started and ended.
- `stretches` turns those into the history of a run, and `depths` into that of the queue. Both count with `steps`.
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
