"""Reads the user's functions, classes and cells. No other package knows Python's opcodes.

- `bytecode` makes instructions look the same on every release of Python. Each analysis starts from it.
  `control_flow` finds statements and paths among them.
- `code_reading` and `global_names` find the outside variables that code uses, and `expressions` follows a value.
- `clock`, `call_sites`, `parameter_writes`, `unread_stores` and `outline` each answer one question about code,
  and `queries` the small ones.
- `reach` is the search of what a function or value reaches.
- `lookup` finds classes and functions by name.
- `late_annotations` reads signatures, `cells` the source of notebook cells, and `source` that of lambdas.
  `statements` finds in source what it writes and calls.
- `slots`, `memoized` and `global_generators` recognize attributes in slots, cached functions and the global random generators.
- `attributes` tells the state of an object from its caches.
"""
