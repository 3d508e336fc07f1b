"""Names from other workflow tools, mapped to their agentflow equivalents for error messages.

Every equivalent named here must exist.
"""

from __future__ import annotations

from typing import Final

from agentflow._util.suggestions import suggestion_table

OF_WORKFLOW: Final = suggestion_table(
    {
        "add(function, *arguments)": "add_node add_step call node step",
        "add(function, after=[handle]), or first >> second": (
            "add_dependency add_edge chain connect depends_on set_downstream set_upstream then"
        ),
        "add(function): it may return a Workflow, or raise af.TaskSkipped": (
            "branch condition short_circuit subflow switch task_group"
        ),
        "cluster.submit(flow)": (
            "apply_async compute delay deploy execute invoke run send serve start submit trigger"
        ),
        "cluster.schedule(flow, cron='0 6 * * *')": "cron every schedule schedule_interval",
        "map(function, items)": "expand group starmap",
        "tasks": "nodes steps task_dict",
        "to_graphviz()": "draw graph plot show view visualize",
    }
)

OF_HANDLE: Final = suggestion_table(
    {
        "flow.add(function, after=[handle]), or first >> second": (
            "after before set_downstream set_upstream then"
        ),
        "flow.map(function, handle)": "expand map",
        "handle as an argument of another task, or run.result(handle)": (
            "compute get output outputs result results value"
        ),
        "run.explain(handle)": "done state status",
    }
)

OF_OPTIONS: Final = suggestion_table(
    {
        "af.File(path) as an argument, or as the result": "input input_files inputs output output_files outputs",
        "after=[handle]": "depend wait_on",
        "backoff=af.Backoff(base_secs=1, factor=2)": (
            "default_retry_delay retry_backoff retry_backoff_max retry_delay retry_delay_seconds retry_delays "
            "retry_exponential_backoff retry_jitter retry_jitter_factor"
        ),
        "cluster.map(function, items, chunksize=100); elsewhere leave it out, since short calls are batched anyway": "chunk_size chunksize",
        "cluster.submit(flow, keep=False)": "ignore_result",
        "the arguments after the function: submit(function, *args)": "args",
        "group=": "node_pool pool queue worker_group",
        "max_running=": (
            "concurrency_limit max_active_tasks max_concurrency max_concurrent max_parallel max_workers n_jobs num_workers"
        ),
        "rate_limit='10/s'": "limiter rate_limits throttle",
        "id=": "key task_run_name",
        "resources={'gpu': 1}": "cores gpus memory num_cpus num_gpus threads",
        "retry_on=": "autoretry_for retry_condition_fn retry_exceptions",
        "cache=, on af.Cluster(cache='folder')": "cache_key_fn cache_policy memoize persist_result pure",
        "task_seed=": "random_seed random_state seed",
        "timeout=": "execution_timeout soft_time_limit task_time_limit time_limit timeout_seconds",
        "when='one_failed' for a task after it": "errback link_error on_error on_failure on_failure_callback",
        "after= for a task after it": "callback link on_success on_success_callback",
        "af.NotYet(wait_secs=...), raised by the function": "countdown eta not_before poke_interval start_after",
    }
)
"""Task options of other tools, with their equivalents."""
