"""Decides whether the calls of a function run on threads or in processes, and which variables they see there.

A *placement* is that decision for one function of one run. The *program* is the user's notebook or script, and its
*variables* are the globals and closures that the function uses. A call in a process can only have copies of them. A
*snapshot* is the pickle of the function and its variables, from which the copies are made. Under `executor="auto"`
threads get copies too, so that a result does not depend on where its call happened to run.

At submission:

- `placer` creates a `function_placement` for each function of the run, and takes its `snapshot`.
- `contents` finds what the calls are made of, and `sharing` what they use of classes and imported modules.
  `uncopyable` recognizes the objects whose copies would not work.
- `single_use` finds the objects that only one call needs, and `call_constants` those that keep their identity.
  `blobs` stores the large parts of a snapshot.

While the run lasts, the process pool of `admission` takes batches of calls to processes:

- `choice` is the rule by which the pool decides for `executor="auto"`.
- `loading` tries a function in a process before any call is sent there.
- `thread_copies` gives each thread its copy of the snapshot.
- `locations` records where each batch went, for `run.explain()` and `run.check()`.
"""
