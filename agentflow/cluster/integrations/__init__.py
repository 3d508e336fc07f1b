"""Lets other libraries run their work on a cluster.

`as_executor` implements the standard library's interface, and `open_executors` lists its objects. `as_joblib` is a backend
for joblib, with `joblib_runs`. `as_dask` is a scheduler for Dask's collections, with `dask_graph` and `dask_futures`.
"""
