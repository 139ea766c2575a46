# The face of transaction_commands.pyx: only Python calls it, so see the .pyi.
