"""`check_services`, which tests gRPC services with drawn requests. It uses only the network layer."""
