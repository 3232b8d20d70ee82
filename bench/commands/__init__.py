"""The CPU time of every family of commands."""
