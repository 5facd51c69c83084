"""What a running task uses: its context, steps and cursors."""
