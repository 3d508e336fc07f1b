"""Gives calls in other processes the variables of the user's imported modules, as the program has them.

A process imports a module from its file, so it lacks an assignment such as `config.RATE = 10`. Nothing records who has
assigned a variable. The program therefore offers all that the calls use, and each process takes those that differ from its
own.

A module's *set-up* is what the calls' own code assigns or fills there: a flag, a model that is loaded on first use, or a
memo. It belongs to its process.

- `comparing` fingerprints and pickles a value, in the same way in the program and in a process. `digests` does
  that for several variables, where none is sent.
- `import_values` reads in a module's file what each import makes anew, such as a temporary folder, and `program_writes` looks
  in the program's source for an assignment.
- `offering` takes the values at submission, and `following` applies them in a process. `set_up_checks` warns
  of a set-up that differs from the program's, and `loader_arguments` tells whether one may depend on arguments.
- `unsent` refuses or warns where workers get no values: at a home, on other machines and on an engine.
"""
