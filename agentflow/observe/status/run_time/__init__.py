"""Where the time of a run went, and which change would save the most.

* `timeline` finds the critical path, and the pauses before retries, which are not part of a run's time.
* `measures` reduces the attempts and the waits to a few numbers, after `whole_calls` has joined the rows of `batch_size=`.
* `bottlenecks` has one rule for each way to lose time, which estimates what its remedy would save.
* `verdict` chooses among them, and labels the idle stretches.
* `call_places` says which functions ran on threads, and which in processes.
* `reading` collects the facts from a cluster, and `standstill` what stops the run at present. The other modules are pure.
"""
