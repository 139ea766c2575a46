from collections.abc import Callable

def scan_commands(
    content: bytes | memoryview, allows_nesting: bool, accepts: Callable[[bytes, bytes], bool] | None
) -> tuple[int, bool]:
    """Return the end of the last complete transaction, and whether damage follows it.

    An incomplete command, a MULTI without EXEC, and zeros up to the end are no damage: they are a torn tail.
    A MULTI inside a transaction is damage, unless `allows_nesting` is set.
    `accepts` gets the key and the value of each SET of a reserved key. A SET that it refuses is damage.
    """

def find_hpersists(content: bytes | memoryview) -> list[tuple[int, int, int]]:
    """Return three offsets for each HPERSIST: of the command before it, of itself, and of its end."""
