"""Digests of calls and values, which are equal only if all that they reach was understood and is equal.

- `calls` makes the fingerprint of a call, from the digests of its data and of its code.
- `value_hash` hashes data, which `value_parts` takes apart. `configuration` says what counts of a library's client.
  `argument_strings` finds the strings that lead to other inputs.
- `code_hash` hashes code with its helpers and globals. `code_origin` identifies installed code,
  and `package_versions` says which release or build it is.
  `query_variables` finds the globals that its strings name, and `bindings` notices later assignments.
  `autoreload` gives a function that IPython has patched the key of a new import.
- `loader_inputs` tells `once_per_process` when to load again, and `copy_hash` whether calls have changed a copy.
- `cache_key` lets the user leave something out, and `files` declare a file.
- `part_names` names what a message can blame for a change.
"""
