"""What reaches a run from outside its code: its parent and children, signals, listings, and retries."""
