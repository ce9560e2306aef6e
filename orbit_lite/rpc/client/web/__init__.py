"""The client for gRPC-Web. It only carries calls: their rules are those of native calls."""
