"""What only programs written for grpclib need of a channel. It is imported on first use."""
