"""The tasks of `tools/task`. They need only Python's standard library, and install their other tools into the cache."""
