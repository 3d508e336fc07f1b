"""Describes the state of files, so that a later change is noticed. The cache and the fingerprints of lazy frames use it.

- `facts` describes the state of a file, and checks it later. `paths` finds the names of files among values.
- `folder_watch` finds the files of native code and other programs, which `inotify` reports.
- `lazy_values` finds the files behind a lazy frame, and `replaced_files` those that xarray still reads after they were replaced.
"""
