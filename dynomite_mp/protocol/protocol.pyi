"""The protocol interface of the data path. This module has no Python interface."""
