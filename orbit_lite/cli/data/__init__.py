"""The commands for actors, their saved data, their transactions and their workflows."""
