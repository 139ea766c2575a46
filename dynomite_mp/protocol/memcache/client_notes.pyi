"""The state that is kept from a client's request until its reply. This module has no Python interface."""
