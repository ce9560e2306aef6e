"""A Django project whose view saves a user and a task in one transaction."""
