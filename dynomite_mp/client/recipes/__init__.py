"""What Netflix' Dyno builds of plain commands, for sync clients; docs/client/recipes.md has the caveats."""
