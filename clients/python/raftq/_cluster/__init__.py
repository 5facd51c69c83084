"""Reaches the cluster, and reads its responses."""
