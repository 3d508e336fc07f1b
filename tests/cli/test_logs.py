"""`agentflow logs` selects output by task. `observe/test_inside_tasks.py` follows running tasks with it."""

import pytest
from polling import SOON

import agentflow as af
from agentflow.cli.logs import run_logs

pytestmark = [pytest.mark.slow, pytest.mark.smoke]


def test_a_task_id_selects_the_items_of_its_map_but_no_task_with_a_longer_name(tmp_path, capsys):
    flow = af.Workflow()
    flow.map(print, ["may", "june"], id="load")
    flow.add(print, "everything", id="load_all")

    def logs(task):
        assert run_logs(str(tmp_path), run.id, task, None, follow=False, as_json=False) == 0
        return sorted(line.partition(" | ")[2] for line in capsys.readouterr().out.splitlines())

    with af.Cluster(masters=1, workers=1, home=tmp_path) as cluster:
        try:
            run = cluster.submit(flow).wait(SOON)
            assert logs("load") == ["june", "may"]
            assert logs("load_all") == ["everything"]
            with pytest.raises(af.NoSuchTask, match="has no task 'loa'"):
                logs("loa")
        finally:
            cluster.shutdown()
