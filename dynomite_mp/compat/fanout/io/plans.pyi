from typing import final

@final
class Plans:
    """Sends a request to the replicas that its level asks for."""
