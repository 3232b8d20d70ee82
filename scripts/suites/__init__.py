"""Shared parts of `redis-suite` and `redis-py-suite`."""
