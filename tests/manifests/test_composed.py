"""The services of the Compose file, run as processes, and used from the machine that they run on."""

from __future__ import annotations

import subprocess
import sys
import time

import pytest
import yaml
from containers import SOON, Container, Containers, agentflow, certify

pytestmark = pytest.mark.timeout(300)


def container(folder, name, service):
    """Return what Docker Compose would run; the disks that it keeps itself are in `disks`."""
    mounts = {}
    for volume in service["volumes"]:
        source, path, *_ = volume.split(":")
        mounts[path] = folder / source if source.startswith(".") else folder / "disks" / source
    variables = dict(
        line.split("=", 1)
        for file in service.get("env_file", ())
        for line in (folder / file["path"]).read_text().splitlines()
    )
    return Container(name, [each.replace("$$", "$") for each in service["command"]], mounts, variables)


@pytest.mark.slow
def test_a_run_from_the_machine_itself_completes_with_the_lock_database_of_the_secret(tmp_path, monkeypatch):
    certify(
        tmp_path,
        agentflow("deploy", "compose", "--masters", "1", "--workers", "1", "--out", ".", cwd=tmp_path),
    )
    services = yaml.safe_load((tmp_path / "compose.yaml").read_text())["services"]
    locks = f"sqlite:///{tmp_path}/locks.db"
    (tmp_path / "secrets/environment").write_text(f"AGENTFLOW_LOCKS={locks}\n")
    monkeypatch.setenv("AGENTFLOW_LOCKS", locks)
    made = Containers("master-0", "worker-0")
    try:
        for name in made.addresses:
            made.start(container(tmp_path, name, services[name]))
        for name, address in made.addresses.items():
            _, _, *check = services[name]["healthcheck"]["test"]
            command = [sys.executable, *(word.replace("127.0.0.1", address) for word in check)]
            limit = time.monotonic() + SOON
            while subprocess.run(command, stderr=subprocess.DEVNULL).returncode:
                assert time.monotonic() < limit
        monkeypatch.chdir(tmp_path)
        with made.connect("certs/notebook", objects="values") as cluster:
            assert cluster.submit(pow, 2, 10).result(timeout=SOON) == 1024
            assert cluster.submit(sum, range(10**6)).result(timeout=SOON) == 499999500000
            assert cluster.submit(abs, -1, locks=["etl"]).result(timeout=SOON) == 1
            with cluster.lock("etl") as held:
                assert held.token == 2
    finally:
        made.close()
