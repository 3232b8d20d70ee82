"""Shared parts of the scripts that run the tests of Redis and of its clients."""
