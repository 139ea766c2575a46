"""The values in a reply. Nothing of it is visible to Python."""
