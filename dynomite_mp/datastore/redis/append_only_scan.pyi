def scan_commands(content: bytes | memoryview, allows_nesting: bool) -> tuple[int, bool]:
    """Return the end of the last complete transaction, and whether damage follows it.

    An incomplete command, a MULTI without EXEC, and zeros up to the end are no damage: they are a torn tail.
    A MULTI inside a transaction is damage, unless `allows_nesting` is set.
    """
