"""Captures what a task prints, logs, warns of and reports as progress.

- `captured_output` redirects the standard streams, whose proxies `stream_proxies` keeps alive.
- A running attempt writes to an `output_buffer`, which `live_output` reads. `tqdm_bars` takes progress from tqdm.
- `log_records` and `task_warnings` bring logs and warnings to the program, and `log_levels` its levels to the workers.
- `inline_charts` warns of a chart that is shown in a worker process.
"""
