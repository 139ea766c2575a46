"""Setting up real clusters: the files of `dynomite-mp init`, and the programs that the Helm chart runs."""
