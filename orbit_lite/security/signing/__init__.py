"""Generates keys and signs certificates, with `openssl` or the `cryptography` package, whichever is installed."""
