"""The ways of running a map that must all give the same answer."""

from dataclasses import dataclass

import pytest
from polling import SOON

import agentflow as af


@dataclass
class Way:
    kind: str
    cluster: af.Cluster
    chunksize: int | None

    def submit(self, fn, items, **kwargs):
        options = {} if self.chunksize is None else {"chunksize": self.chunksize}
        return self.cluster.map(fn, items, **kwargs, **options)

    def map(self, fn, items, **kwargs):
        return self.submit(fn, items, **kwargs).wait(SOON).result()


@pytest.fixture(scope="module", params=["threads", "processes", "home"])
def place(request, tmp_path_factory):
    kind = request.param
    where = {"home": tmp_path_factory.mktemp("home")} if kind == "home" else {"executor": kind}
    with af.Cluster(masters=1, workers=1, max_tasks=2, **where) as cluster:
        # The threads and processes are there before a test looks at what it leaves behind.
        flow = af.Workflow("start")
        flow.map(abs, flow.add(range, 40))
        assert cluster.submit(flow).wait(SOON).ok
        yield kind, cluster
        cluster.shutdown()


@pytest.fixture(params=[None, 3], ids=["single", "chunks"])
def way(request, place):
    return Way(*place, request.param)
