"""Worker processes follow the program's environment variables."""

import os

from polling import SOON

import agentflow as af


def test_a_process_sees_variables_that_are_set_changed_and_deleted_without_a_restart(monkeypatch):
    def read():
        return os.environ.get("SHOP"), os.getpid()

    async def read_async():
        return read()

    monkeypatch.setenv("SHOP", "first")
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        pid = cluster.submit(os.getpid).result(timeout=SOON)
        for fn, options in ((read, {}), (read_async, {"concurrency": 4})):
            for shop in ("north", None, "", "south"):
                if shop is None:
                    monkeypatch.delenv("SHOP")
                else:
                    monkeypatch.setenv("SHOP", shop)
                assert cluster.submit(fn, **options).result(timeout=SOON) == (shop, pid)
