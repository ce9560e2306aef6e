"""Actor calls between processes: by `orbit.lite.Actors`, or on the stream of Orbit-RS."""
