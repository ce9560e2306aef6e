"""What every other package may use: tasks and threads, the operating system, and small tools. None of it is public."""
