"""Makes keys and signs certificates, with the tool that the machine has."""
