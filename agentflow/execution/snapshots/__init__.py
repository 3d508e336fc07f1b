"""Copies a function with its variables, for calls in other processes.

The *program* is the user's notebook or script, and its *variables* are the globals and closures that the function uses. A
*snapshot* is the pickle of the function and its variables, from which the copies are made.

- `contents` finds what the calls are made of, and `sharing` what they use of classes and imported modules.
  `uncopyable` recognizes the objects whose copies would not work.
- `snapshot` makes the pickle. `single_use` finds the objects that only one call needs, and `call_constants` those that keep
  their identity. `blobs` stores the large parts, and `file_cache` keeps what a worker process has read.
- `thread_copies` gives each thread its copy of the snapshot.
"""
