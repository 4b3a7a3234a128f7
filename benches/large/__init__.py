"""A cluster that is large, busy and faulted at once. `__main__` has the options."""
