from typing import final

@final
class Placing:
    """Finds the io worker and the owners that serve a request's keys."""
