"""User code that blocks: ways to run it outside the event loop, and the search for code that blocks the loop."""
