"""A Django project with one application. Its settings are global, so each test runs it in a process of its own."""
