"""Declares and submits tasks, workflows and crons."""
