"""Observes what a call does besides returning a value, so that the cache knows how long its result is valid.

`Attempts.run` makes a call that may be cached or reused within an `observation.Observation`, in whichever process runs it. The result comes back
with `Findings`: facts about files, which are stored in the entry and checked at each lookup, or the reason not to store it.

- `computing` recognizes the code that is known to use no file.
- `hints` reads the code beforehand, to find what needs watching. `introspection.clock` finds the code that asks for the date.
- `hooks` lists the functions of Python and of libraries by which a call uses files, and what each means. `cache_hooks` has
  those for randomness and charts. All of them work on an `observer`.
- `patches` puts the hooks in place while a call or a cluster needs them. `uses` says what a look at a path means.
- `callers` tells from the stack on whose behalf a file is used. `file_log` collects one call's uses, and `paths`
  normalizes their names.
- `folder_watch` adds the files of native code and other programs, which `inotify` reports.
- `facts` describes the state of a file, and checks it later. `row_facts` divides the facts of a call among its rows.
- `environment` adds the environment variables that libraries look up.
- `randomness` finds out whether a call drew unseeded random numbers, with `torch_draws` for PyTorch.
- `catalogs` looks behind the views of DuckDB. `hidden_reads` recognizes the reads that no hook can see.
- `memos` distrusts a memoized helper that may remember an answer from other variables or unobserved files.
  `memo_files` has the files that such a helper has read, and `memo_settings` the settings in what it has returned.
- `lazy_values` finds the files behind a lazy frame, which count as a part of its value.
- `replaced_files` finds those that xarray still reads after they were replaced.

An audit hook would need no patches. But it sees neither tests for existence nor the native readers of Arrow, Polars and DuckDB, cannot
be removed, and slows down every `id()` of the program. tests/benchmarks/bench_observing.py compares the alternatives.
"""
