"""What is saved of workflow runs. Queues and the workflow engine both build on it."""
