"""The transaction messages of Orbit-RS: their service, and their sender."""
