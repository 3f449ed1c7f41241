"""Suites in which other people's programs judge ours."""

from . import clients, network, operations, queries, server

__all__ = ["clients", "network", "operations", "queries", "server"]
