"""The operating system and the interpreter: files, permissions, limits, forks, packages and garbage collection."""
