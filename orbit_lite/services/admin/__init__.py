"""The RPCs with which operators inspect, drain and rebalance nodes."""
