"""Runs attempts in a worker and its processes."""
