"""Frees the results that a program does not need, and gets them back if it asks after all.

`retention` frees unreferenced runs, `engine_leftovers` takes their values off Dask and Ray, and `pruning` deletes the old runs
of programs that have ended. `spare_results` finds the intermediate results that all runs keep within one allowance of
memory. `freed` reads a freed result without changing its run, and `freed_sources` lends one to another run.
`reclaiming` returns the memory of large runs to the operating system.
"""
