"""The verbs for actors, their saved data, their transactions and their workflows."""
