"""The limits of control groups decide the number of cores, and when results spill."""

import pytest

from agentflow._util.system import cgroups
from agentflow.executors.spawning import core_count
from agentflow.objects import memory_limit
from agentflow.objects.memory_limit import MemoryLimit
from agentflow.runtime import busy_polling


@pytest.fixture
def join(tmp_path, monkeypatch):
    """Put this process into groups that have these files."""
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)

    def write(groups, files):
        for name, text in {
            "proc/self/cgroup": groups,
            **{f"sys/fs/cgroup/{k}": v for k, v in files.items()},
        }.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text + "\n")

    return write


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/user/lab", {"user/memory.max": "5000", "user/lab/memory.max": "max"}),
        ("0::/not/mounted", {"memory.max": "5000"}),
        (
            "3:cpu:/a\n2:memory:/job",
            {"memory/job/memory.limit_in_bytes": "5000", "memory/memory.limit_in_bytes": "9000"},
        ),
    ],
)
def test_the_least_memory_limit_counts(join, groups, files):
    join(groups, files)
    assert MemoryLimit("auto").bytes == 5000


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/system/unit", {"system/unit/cpu.max": "100000 100000", "system/cpu.max": "max 100000"}),
        ("0::/user/lab", {"user/cpu.max": "50000 100000"}),
        (
            "3:cpu,cpuacct:/job",
            {
                "cpu/job/cpu.cfs_quota_us": "9",
                "cpu/job/cpu.cfs_period_us": "9",
                "cpu/cpu.cfs_quota_us": "-1",
                "cpu/cpu.cfs_period_us": "9",
            },
        ),
    ],
)
def test_a_cpu_quota_below_the_root_group_limits_the_cores(join, groups, files):
    join(groups, files)
    assert (list(cgroups.core_limits()), core_count()) == ([1], 1)


@pytest.mark.parametrize("counter", ["anon", "total_rss"])
def test_results_spill_earlier_while_other_processes_fill_the_group(join, monkeypatch, counter):
    monkeypatch.setattr(memory_limit, "private_bytes", lambda: 3000)
    automatic, chosen = MemoryLimit("auto"), MemoryLimit(10_000)
    join("0::/lab", {"lab/memory.max": "10000", "lab/memory.stat": f"file 7000\n{counter} 3000"})
    assert automatic.excess(0) == -2000
    join("0::/lab", {"lab/memory.stat": f"file 1000\n{counter} 9000"})
    assert (automatic.excess(0), chosen.excess(0)) == (1000, -2000)


@pytest.mark.parametrize("stat", ["anon 5 file 90 shmem 20", "rss 1 shmem 2 total_rss 5 total_shmem 20"])
def test_shared_memory_counts_as_used(tmp_path, stat):
    (tmp_path / "memory.stat").write_text(stat)
    assert cgroups.used_bytes(tmp_path) == 25


def test_a_quota_of_one_core_prevents_busy_polling(join, monkeypatch):
    monkeypatch.setenv("AGENTFLOW_BUSY_POLLING", "1")
    join("0::/", {"cpu.max": "100000 100000"})
    assert not busy_polling.is_requested()
