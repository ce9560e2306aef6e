"""What every other package may use: tasks and threads, the operating system, and small tools. None of it is public.

`runtime` has what we do to the event loop and to Django, `background` has background tasks and threads, and `system`
has all that differs between Linux, macOS and Windows.
"""
