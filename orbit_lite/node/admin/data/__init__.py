"""The gRPC services and clients by which operators reach saved data. `actors.admin` reads and changes that data."""
