"""A DataFrame in, a DataFrame out: `apply` makes one call per row or group, and `table` lists inputs and results.

`apply_inputs` reads rows and groups. `apply_calls` and `lazy_row` pass them to a function as pandas does.
"""
