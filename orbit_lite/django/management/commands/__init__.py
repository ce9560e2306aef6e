"""The commands that `orbit_lite.django` adds to `manage.py`."""
