"""The benchmark of the session mix on whole processes. `command` describes it."""
