"""Runs batches in other processes.

`shipping` packs calls and values for a worker process, and `process_batch` runs a batch there. It shares `sent_calls` and
`batch_reports` with the engines. `run_code` records the source of the user's modules, and `importer` imports them in
every worker that outlives a program.
"""
