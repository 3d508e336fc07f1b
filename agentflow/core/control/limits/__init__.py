"""The limits on how many tasks run at once, and how often.

`gate` holds back tasks that need a lock.
`reservations` and `reserved_resources` keep several things free for one task, and `lapses` limits for how long.
`rates` implements `rate_limit=`, and `caps` and `handover` `max_running=`. `pauses` obeys a service's `Retry-After`.
`programs` says whose limit it is. With `sharing`, tasks share a slot; with `lending`, one that waits frees its own.
"""
