"""Actor calls between processes: the service `orbit.lite.Actors`, and its callers."""
