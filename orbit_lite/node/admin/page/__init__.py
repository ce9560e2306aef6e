"""The admin port: a page, probes and metrics over plain HTTP, for people and operations tools."""
