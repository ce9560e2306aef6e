"""User code that blocks: `@blocking` for the code that says so, and the search for the code that does not."""
