"""The queue of the control plane: which ready task starts next, and which tasks go with it.

The words of the queue:

* A *ticket* is a task's claim to be served. It has the time at which the task entered the queue, and a sequence number.
* The *score* decides which task goes first. A task enters with 250, 500, 750 or 1000 points for low, medium, high or urgent
  priority, less 50 for each retry. It then *ages*: it gains 10 points per second.
* The *rank* breaks ties between equal scores. It is the length of the longest chain of work that begins with the task.
* A run may have a *run order*, in which its own ready tasks start so that few results are in memory at a time. A task's
  number in it is its *ordinal*, and the lowest goes first. The ordinal 0 means that the task has none.
* A *demand* is what a task needs in order to start: a kind of worker, resources, locks and limits. A *demand class* stands
  for all demands that differ only in their lock keys and their amounts of resources.
* A *tier* is a priority and a number of retries. A *lane* holds the tickets with one demand and tier, and its first task is
  its *head*.
* A *turn* is the service of one task of a priority. Priorities take turns so that none starves.

Read the modules in this sequence: `demand`, `lanes`, `heads`, `ready_queue`, `turns`, `assigning`. Three more make it fast:
`queue_index` and `listings` search many lanes, and `contenders` leaves out the tasks that cannot fit.

If a task is short, `batching.BatchPlan` chooses other tasks to follow it in the same slot. `next_batches` may assign such a batch
before the slot is free.
"""
