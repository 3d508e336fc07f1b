"""Submits a long or endless job as a series of runs.

`feeder` and `call_window` do that for `imap`, `as_executor` and `as_joblib`. `stream` implements `imap`, and reads its items
with `read_ahead` and `thread_bound`.
"""
