"""The server for gRPC-Web and Connect. It only carries calls: their rules are those of native calls."""
