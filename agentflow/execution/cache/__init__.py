"""Finds the results that need not be computed again: on disk for a `Cache`, and in an earlier run for `reuse=`.

Both ask the same two questions. Is it the same call? `execution.fingerprints` answers that. Are the files that it used
unchanged? `observing` records them as `execution.file_facts`, which are checked at each lookup.

This is the top layer of `execution`, and a cluster without `cache=` or `reuse=` never imports it. Workers enter it only
through `worker_side`, and the process that makes the calls through `checks`.

The *key* of a result combines the fingerprint of its function with the digest of each argument (`key_forms`), by the name of
its parameter (`parameters`). For the result of another task, that digest comes from its *receipt*. So a call has the same key
whether a value is given, computed, or computed again. `numbering` keeps equal calls apart, and `former_keys` has the keys of
earlier releases.

How a run uses the cache:

1. At submission, `key_maker` takes the `fingerprints`, with `surveyor` and `survey`, which also notes what each call reaches.
2. `plan.plan_flow` looks up every task whose dependencies were found too, and `lookup` rejects stale entries. The masters get
   these tasks as completed, and the object store gets a `values.CachedValue` for each: a reference that is loaded on demand.
3. Workers look up the rest by batch once their inputs exist (`serving.Serving.find`), and store what they compute
   (`Serving.record_all`). They leave each receipt in the object store, beside the value. The entries of a batch are written
   together before it is reported (`pending`). A worker of Dask or Ray writes a large value itself (`far_writes`).

`memoizing` takes the same steps for one call in the caller's thread. Both ways make their entries with `storing`, and keep
`stored_arguments` in them for `Cache.table`.

An entry may vanish at any time. Its value then counts as lost, and is recomputed like any other lost value.

`ambient` keeps out the results of a process whose environment or modules are not those that the key describes.
`set_up` and `set_up_state` let in those of calls that load a model on first use, unless `module_variables.loader_arguments` or
`program_position` finds that something else may have chosen it.
`survey.CodeWatch` keeps out those of a call that changed a global, and `unstored` warns of a function whose results stay out.
`lost_writes` keeps those of a call that changed a copy from calls on threads.
`failed_rows` keeps a row that fails by itself out of later batches.
`reasons` says which reasons for that need a warning.
`outdated` compares a workflow with the entries, to say why a task would run. `agentflow.cluster.submitting.start_over` says that
unasked when a slow map repeats most of its tasks.
`versions` notes each state of a function that a run has called, and `accepting` lets one state have the results of another.
`accepted_variables` does the same for the environment variables that libraries look up.

`folder` stores and evicts entries. They are records in files of many (`packs`), which `pack_set` merges and `pack_index`
searches; a large value has a file of its own (`entry_files`). `private_files` checks who can have written a file.

For `reuse=`, `unchanged` compares the keys of two workflows, and `reused_items` those of a dynamic map's items. `run_facts`
keeps the facts in the object store. `agentflow.cluster.submitting.reuse` decides from these what a run takes over.
"""
