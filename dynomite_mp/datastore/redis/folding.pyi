from dynomite_mp.datastore.interface import TimedWrite

def folded(items: list[TimedWrite], with_fractions: bool = ...) -> list[TimedWrite]:
    """See datastore.interface.Datastore.folded."""
