"""Pickles the user's functions, values and exceptions for other processes and for files.

- `pickling` is the pickler, and `packing` adds errors that name the part that cannot be pickled.
- `sent_classes` handles the classes of a notebook or script, and `tensors` the parameters of PyTorch's models.
- `documents` keeps the node of a parsed page together with that page.
- `memo_tokens` empties the memo of a function's copies, and of other processes, when the program empties its own.
- `numpy_nan` keeps the identity of NumPy's NaN, and `constants` that of a program's sentinels.
- `exceptions` transfers an exception unchanged, and `own_type` gives a task's error the class that its function raised.
- `versions` says what two processes must share to read each other's pickles.
"""
