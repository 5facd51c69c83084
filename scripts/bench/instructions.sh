#!/usr/bin/env bash
# Counts the instructions of fixed workloads in a raftq binary. See --help.
exec python3 -B "$(dirname "${BASH_SOURCE[0]}")/instructions.py" "$@"
