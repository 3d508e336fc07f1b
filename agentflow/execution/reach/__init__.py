"""Finds what a function reaches: the user's other functions, classes, modules and variables. It changes nothing.

- `local_code` tells the user's modules from installed ones, and `wrappers` has our own wrappers of a function.
- `search` finds the code and its uses of variables, once for a submission. From that, `finding` lists the variables of
  imported modules, and `definitions` tells which functions have been edited.
- `plain_data` takes a settings object apart, and `remembered` reads the values of a memoized helper.
- `function_warnings` makes a warning at a definition.
"""
