# Only Python calls transaction_commands.pyx, so its interface is in the .pyi.
