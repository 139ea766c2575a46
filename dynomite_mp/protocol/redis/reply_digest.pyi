"""The digest by which the replies of replicas are compared. This module has no Python interface."""
