"""What the tests of several folders share. Each module has one job, and imports only what that job needs."""
