from typing import final

@final
class Outcomes:
    """One outcome per rack, one answer per request."""
