"""`DurableDict` and `DurableList`: collections that are saved as one row for each item."""
