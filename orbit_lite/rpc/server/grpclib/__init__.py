"""What only programs for grpclib need: its listeners and codecs on our server, and our handlers on its server."""
