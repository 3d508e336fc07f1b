"""Starts Dask on this machine, for tests."""

from contextlib import contextmanager


@contextmanager
def local_dask(**settings):
    """Run Dask on loopback for the duration of the block, and yield a client that is not the default one."""
    import distributed

    ports = {"dashboard_address": None, "scheduler_kwargs": {"dashboard_address": "127.0.0.1:0"}}
    with (
        distributed.LocalCluster(host="127.0.0.1", protocol="tcp", **ports, **settings) as local,
        distributed.Client(local, set_as_default=False) as client,
    ):
        yield client
