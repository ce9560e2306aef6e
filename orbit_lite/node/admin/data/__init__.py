"""What operators do with saved data: they read, check, export, import and repair it."""
