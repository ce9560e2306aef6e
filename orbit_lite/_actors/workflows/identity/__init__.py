"""What tells a step from the others of its name: its `arguments`, and their `origins` if `fields` have changed."""
