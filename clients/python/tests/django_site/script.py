"""A module that no job may make a worker import."""

print("the script has run", flush=True)
