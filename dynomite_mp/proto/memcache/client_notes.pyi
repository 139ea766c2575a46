"""What is kept of a client's request until its reply comes; nothing of it is for Python."""
