"""How accepted work waits for busy actors: steps of workflows, and scheduled calls."""
