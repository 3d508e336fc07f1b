"""The limits on how many tasks run at once, and how often.

`gate` holds back tasks that need a lock, and `reserved_locks` keeps several free for one task.
`rates` implements `rate_limit=`, and `caps` and `handover` `max_running=`.
`programs` says whose limit it is. With `sharing`, tasks share a slot; with `lending`, one that waits frees its own.
"""
