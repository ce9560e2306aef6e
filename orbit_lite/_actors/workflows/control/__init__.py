"""What steers a run from outside its code: its relatives, signals and times, checks of deploys, listings, retries."""
