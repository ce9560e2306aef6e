"""What a node knows of the other members: their addresses, their stores and their releases."""
