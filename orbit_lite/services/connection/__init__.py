"""The connection service of Orbit-RS, and the stream on which its clients call actors."""
