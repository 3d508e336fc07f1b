"""Decides whether the calls of a function run on threads or in processes, and which variables they see there.

- At submission, `placer` gives each function of a run a `function_placement`. Unless its calls share the program's variables,
  that has a `snapshot` of the function, whose large parts are `blobs`. `contents` finds what the calls are made of,
  `single_use` what only one of them needs, `call_constants` what keeps its identity, and `sharing` what they use of
  classes and modules.
- `thread_copies` loads the snapshot for each thread of `executor="auto"`.
- While the run lasts, the pool of `admission` takes batches to processes. For `executor="auto"` it follows the
  rule of `choice`, after `loading` has tried the function there. Each placement records the `locations` of its batches.
"""
