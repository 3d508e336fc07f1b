"""Examines and copies the user's values.

`plain_data` recognizes nested built-in containers of scalars, and `small_data` examines many small values at once. `snapshots`
and `value_copies` record the current value of a mutable object, and `references` detects whether an object is shared.
"""
