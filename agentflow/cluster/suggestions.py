"""The names that other libraries use for the methods and arguments of `Cluster`, `Simulation` and `Run`.

An `AttributeError` or `TypeError` for such a name suggests the replacement. A test checks that every
suggestion exists.
"""

from __future__ import annotations

from typing import Final

from agentflow._util.suggestions import suggestion_table

_OF_BOTH: Final = suggestion_table(
    {
        "add_worker()": "scale scale_up",
        "as_joblib()": "joblib joblib_backend parallel_backend parallel_config register_joblib",
        "attach(run_id)": "AsyncResult get_future get_job get_run get_task",
        "diagnose()": "health info scheduler_info status",
        "frames.tasks()": "tasks",
        "imap(function, items, ordered=False)": "imap_unordered",
        "map(function, items)": "group map_async",
        "starmap(function, rows)": "starmap_async",
        "memory()": "has_what who_has",
        "remove_worker(worker)": "retire_workers scale_down",
        "runs": "futures jobs",
        "submit(function, *arguments)": (
            "apply_async compute delayed enqueue execute persist remote run send_task spawn start task"
        ),
        "submit(lambda: value), whose run is an argument of other calls": "put replicate scatter",
        "run.result(), or [run.result() for run in runs]": "gather get result results",
        "af.as_completed(runs)": "as_completed wait_any",
        "workers": "ncores nthreads",
        "diagram()": "draw show timeline spacetime space_time visualize",
        "frames": "df dataframe dataframes to_dataframe to_pandas",
        "frames.events()": "events log logs",
        "frames.messages()": "messages",
        "heal()": "reconnect unpartition",
        "kill(node)": "crash crash_node kill_node stop_node fail",
        "network.cut(source, destination)": "disconnect drop_link cut_link",
        "network.isolate(node)": "isolate isolate_node disconnect_node",
        "network.latency_ms = (1, 10)": "latency set_latency",
        "network.loss = 0.1": "loss set_loss drop_rate loss_rate",
        "network.reorder = 0.1": "reorder",
        "node(name)": "get_node",
        "now": "time current_time",
        "restart(node)": "recover recover_node restart_node start_node revive",
        "slow(node, ms=50)": "delay delay_node",
        "slow(node, ms=50, to=other)": "delay_link set_link_latency",
        "tell(node, message), or ask(node, message) to wait for the reply": (
            "send call invoke send_local local_message client_request"
        ),
    }
)

OF_CLUSTER: Final = _OF_BOTH | suggestion_table(
    {
        "adapt(0, 8)": "adaptive autoscale",
        "as_executor()": "executor executor_pool get_executor pool",
        "close()": "join terminate",
        "schedule(work, cron='0 6 * * *'), or every=600": "add_job add_periodic_task cron every periodic repeat",
        "serve()": "dashboard_link dashboard_url",
    }
)

OF_SIMULATION: Final = _OF_BOTH | suggestion_table(
    {
        "at(time, function)": "schedule call_at",
        "cut(source, destination)": "disconnect drop_link cut_link",
        "frames.messages(), or pending() for those in flight": "messages",
        "run_for(seconds), or run_until(condition)": "run advance go simulate play tick",
        "skew(node, rate=1.01)": "drift clock_drift clock_skew set_clock",
        "state, which has all nodes by name": "nodes states",
        "state.decided": "decided decisions",
        "step()": "next next_event run_step",
    }
)

_COMMON_ARGUMENTS: Final = suggestion_table(
    {
        "masters=": "n_masters num_masters",
        "network=af.Network(latency_ms=(1, 10))": "latency latency_ms delay delay_ms",
        "network=af.Network(loss=0.1)": "loss drop loss_rate drop_rate",
        "network=af.Network(reorder=0.2)": "reorder",
        "nodes=": "protocol algorithm node_class processes",
        "topology=": "graph edges links",
        "workers=": "n_workers num_workers",
    }
)

ARGUMENTS_OF_SIMULATION: Final = _COMMON_ARGUMENTS | suggestion_table(
    {"af.Cluster(cache=...): a simulation keeps nothing on disk, so that its seed alone repeats it": "cache"}
)

ARGUMENTS_OF_DELIVER: Final = suggestion_table(
    {
        "the type as the only argument, without type=": "type",
        "a message's number; pending() lists them with their sources and destinations": "source destination",
    }
)

ARGUMENTS_OF_CLUSTER: Final = _COMMON_ARGUMENTS | suggestion_table(
    {
        "cache='folder'": "cache_dir cachedir location",
        'executor="processes", and max_workers= for their number': "processes",
        "home=": "data_dir folder path storage",
        "max_tasks=": "threads_per_worker nthreads threads slots concurrency",
        "max_workers=": "n_jobs",
        'executor="processes" without it: the processes stay until the cluster closes': (
            "maxtasksperchild max_tasks_per_child"
        ),
    }
)

ARGUMENTS_OF_SHUTDOWN: Final = suggestion_table(
    {"close(), after run.wait() for the runs that must finish": "wait cancel_futures"}
)

ARGUMENTS_OF_AS_COMPLETED: Final = suggestion_table(
    {"run.result() in the loop: for run in af.as_completed(runs)": "with_results raise_errors"}
)

OF_AS_COMPLETED: Final = suggestion_table(
    {"add(run) for each run": "append extend update", "len(...) for the runs that are left": "count is_empty"}
)

OF_RUN: Final = suggestion_table(
    {
        "as_completed(), or await the run": "add_done_callback imap iter_results on_done on_success stream then",
        "cancel()": "abort kill revoke stop terminate",
        "counts, or explain()": "info progress state status",
        "counts['CANCELLED'] > 0, or the futures of cluster.as_executor()": "cancelled",
        "not run.done, or the futures of cluster.as_executor()": "running",
        "done": "completed finished is_done is_finished ready",
        "flow.name": "name",
        "frames.attempts().stdout": "log logs prints stdout",
        "frames.errors(), or results(errors='return')": "error errors exceptions failed failures traceback",
        "gantt()": "timeline",
        "graph()": "draw show view visualize",
        "ok": "succeeded success successful",
        "release()": "delete forget",
        "result()": "compute fetch get get_result return_value value",
        "table()": "dataframe df to_dataframe to_frame to_pandas",
        "wait()": "join wait_for_completion",
    }
)
