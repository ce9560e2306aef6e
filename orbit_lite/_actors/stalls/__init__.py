"""User code that blocks: threads for the code that says so, and limits for the code that does not."""
