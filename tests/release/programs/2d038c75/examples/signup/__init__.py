"""A Django project whose view starts a task once its transaction has committed."""
