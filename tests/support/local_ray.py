"""Starts Ray on this machine, for tests and benchmarks."""

import builtins
import os
import secrets
import tempfile
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

TOKEN = secrets.token_hex(32)
"""Otherwise Ray writes one into the first temporary home and remembers it, and a later Ray of this process finds none."""


@contextmanager
def local_ray(**settings):
    """Run Ray on loopback for the duration of the block, and yield the module. `settings` go to `ray.init`."""
    os.environ.update(
        RAY_gcs_server_port_wait_time_s="100", RAY_USAGE_STATS_ENABLED="0", RAY_AUTH_TOKEN=TOKEN
    )
    # Otherwise Ray looks up the route to a public DNS server, and listens on that interface instead of loopback.
    os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
    import ray

    original_print = builtins.print
    # Ray's sockets are in this folder, and their paths must be short.
    with tempfile.TemporaryDirectory(dir="/tmp", prefix="r", ignore_cleanup_errors=True) as folder:
        # Without this file in its home, Ray queries the metadata addresses of cloud providers, even with usage stats off.
        Path(folder, "ray_bootstrap_config.yaml").write_text("{}")
        try:
            with mock.patch.dict(os.environ, HOME=folder):
                _start(
                    ray, _temp_dir=folder, _node_ip_address="127.0.0.1", include_dashboard=False, **settings
                )
            yield ray
        finally:
            ray.shutdown()
            builtins.print = original_print  # Ray replaces it


def _start(ray, **settings):
    # Ray gives its raylet a fixed 30 s to start. That takes 10 s on a quiet machine, and can take longer on a busy one.
    for attempts_left in (2, 1, 0):
        try:
            ray.init(**settings)
            return
        except Exception:
            ray.shutdown()
            if not attempts_left:
                raise


@contextmanager
def ray_node(**settings):
    """Add a node to `local_ray` for the duration of the block, and then kill it."""
    from ray._private import node, parameter, worker

    head = worker.global_worker.node
    ports = {"min_worker_port": 0, "max_worker_port": 0, "dashboard_agent_listen_port": 0}
    parameters = parameter.RayParams(
        gcs_address=head.gcs_address,
        node_ip_address="127.0.0.1",
        include_dashboard=False,
        **ports,
        **settings,
    )
    with mock.patch.dict(os.environ, HOME=head.get_temp_dir_path()):
        added = node.Node(parameters, head=False, shutdown_at_exit=False, spawn_reaper=False)
    try:
        yield
    finally:
        added.kill_all_processes(check_alive=False, allow_graceful=True, wait=True)
