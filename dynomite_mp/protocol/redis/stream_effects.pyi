"""Effects of commands on streams. Nothing of it is visible to Python."""
