# The face of unit_commands.pyx: the commands within a unit. Python calls it, and nothing compiled does: see the .pyi.
