"""Finds what a function reaches: the user's other functions, classes, modules and variables. It changes nothing.

- `local_code` tells the user's modules from installed ones, and `wrappers` has our own wrappers of a function.
- `definitions` finds the functions, and those that have replaced them. `finding` finds the variables of imported modules.
- `plain_data` takes a settings object apart, and `remembered` reads the values of a memoized helper.
- `pauses` recognizes the random draws that only set a delay. `function_warnings` makes a warning at a definition.
"""
